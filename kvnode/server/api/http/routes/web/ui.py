"""Serves the web UI and ``/``."""

from functools import cache, partial
from hashlib import blake2b
from importlib import resources

from kvnode.server.api.http.messages import HTML_TYPE, TEXT_TYPE, Response, own_text
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.paths import redirect
from kvnode.server.api.http.route_permissions import no_permission
from kvnode.server.api.http.router import Route, operator_route

_TYPES = {
    "html": HTML_TYPE,
    "js": b"Content-Type: text/javascript; charset=utf-8\r\n",
    "css": b"Content-Type: text/css; charset=utf-8\r\n",
    "svg": b"Content-Type: image/svg+xml\r\n",
}
_IMMUTABLE = b"max-age=31536000, immutable"
_UI_HEAD = (
    b"Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; "
    b"img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'self'; "
    b"frame-ancestors 'none'\r\n"
    b"X-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\n"
)


@cache
def ui_files() -> dict[bytes, tuple[bytes, bytes]]:
    """Load the web UI's files once, and return the header lines and the content by path.

    Scripts and style sheets are in a folder that is named after a digest of all files, so a page
    never gets those of another release from a load balancer.
    """
    sources = {
        item.name: item.read_bytes()
        for item in sorted(resources.files("kvnode.server.api.ui").iterdir(), key=str)
        if item.name.rpartition(".")[2] in _TYPES
    }
    version = _digest(b"".join(name.encode() + _digest(each) for name, each in sources.items()))
    stubs = {kind: sources.pop(f"outdated.{kind}") for kind in ("js", "css")}
    assets = " ".join(name for name in sources if name.endswith((".js", ".css"))).encode()
    files = {}
    for name, content in sources.items():
        path, kind = name.encode(), name.rpartition(".")[2]
        if kind in stubs:
            files[version + b"/" + path] = _file(kind, content, _IMMUTABLE)
            # Release 0.10.0 loads its YAML parser on demand, when the page may have unsaved edits.
            files[path] = _file(kind, content if name == "js-yaml.min.js" else stubs[kind])
        else:
            page = content.replace(b"{version}", version).replace(b"{files}", assets)
            files[path] = _file(kind, page)
    files[b"oidc/callback"] = files.pop(b"oidc-callback.html")  # the path of Consul's UI
    return files


def _digest(content: bytes) -> bytes:
    return blake2b(content, digest_size=12).hexdigest().encode()


def _file(kind: str, content: bytes, caching: bytes = b"no-cache") -> tuple[bytes, bytes]:
    head = b'ETag: "%b"\r\nCache-Control: %b\r\n' % (_digest(content), caching)
    return _TYPES[kind] + _UI_HEAD + head, content


def routes(*, ui: bool, root: bool) -> tuple[Route, ...]:
    """Return the routes of the web UI. ``root`` also enables the route ``/``."""
    files = ui_files() if ui else {}  # loaded now, so that no request reads the disk
    route = partial(operator_route, needs=no_permission)
    page = route("GET", "/ui/", partial(_page, files))
    return (page, route("GET", "/", partial(_root, ui))) if root else (page,)


def _root(has_ui: bool, _request: Request) -> Response:
    """Redirect to the web UI, or return "Consul Agent" if the UI is disabled."""
    if has_ui:
        return redirect("GET", b"/ui/")
    return Response(200, TEXT_TYPE, b"Consul Agent")


def _page(files: dict[bytes, tuple[bytes, bytes]], request: Request) -> Response:
    """Read a file of the web UI."""
    found = files.get(request.rest or b"index.html")
    if found is None:
        # A node of another release may have the file, so a caching proxy must pass on the next attempt.
        return own_text(404, "no such page", head=b"Cache-Control: no-store\r\n")
    head, content = found
    tag = head.partition(b"ETag: ")[2].partition(b"\r\n")[0].decode()
    if tag in request.headers.get("If-None-Match", ""):
        return Response(304, head)
    return Response(200, head, content)
