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
_UI_HEAD = (
    b"Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; "
    b"img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'self'; "
    b"frame-ancestors 'none'\r\n"
    b"X-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\n"
)


@cache
def ui_files() -> dict[bytes, tuple[bytes, bytes]]:
    """Load the web UI's files once, and return the header lines and the content by file name."""
    files = {}
    for item in resources.files("kvnode.server.api.ui").iterdir():
        kind = _TYPES.get(item.name.rpartition(".")[2])
        if kind is not None:
            content = item.read_bytes()
            tag = blake2b(content, digest_size=12).hexdigest().encode()
            # The file names are not versioned, so browsers must revalidate; an unchanged file gets 304.
            head = kind + _UI_HEAD + b'ETag: "%b"\r\nCache-Control: no-cache\r\n' % tag
            files[item.name.encode()] = (head, content)
    files[b"oidc/callback"] = files.pop(b"oidc-callback.html")  # the path of Consul's UI
    return files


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
        return own_text(404, "no such page")
    head, content = found
    tag = head.partition(b"ETag: ")[2].partition(b"\r\n")[0].decode()
    if tag in request.headers.get("If-None-Match", ""):
        return Response(304, head)
    return Response(200, head, content)
