"""Signs a person in through an auth method of type ``oidc``, for ``kvnode login``.

The provider redirects the browser to a local port, with a code. If the browser runs on another machine, that
page does not load, and the person pastes its address instead. That works with every provider. The code is
useless to others, because redeeming it takes a nonce that stays in this process.
"""

import json
import os
import secrets
import selectors
import socket
import sys
import threading
import time
import webbrowser
from collections.abc import Mapping
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final
from urllib.parse import parse_qsl, urlsplit

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import fail, print_message
from kvnode.client.results import parse_object
from kvnode.errors import PermissionDenied, Reason

_PATH: Final = "/oidc/callback"
_WAIT_S: Final = 600
"""The servers reject a login after this time."""
_POLL_S: Final = 0.1
_STDIN: Final = 0


def sign_in(
    cluster: ClusterAccess, method: str, meta: Mapping[str, str], address: str, *, no_browser: bool
) -> dict[str, Any]:
    """Return the token of a person. ``address`` is the host and port of the redirect."""
    is_remote = no_browser or not _has_browser()
    with ExitStack() as stack:
        listener = None
        try:
            listener = stack.enter_context(_Listener(*_host_and_port(address)))
        except OSError as error:
            if not is_remote:  # otherwise it serves only those who forward the port
                fail(
                    f"cannot listen on {address}: {error.strerror}; pass --oidc-callback-listen-addr"
                )
        login = {"AuthMethod": method, "ClientNonce": secrets.token_urlsafe(20)}
        start = {"RedirectURI": f"http://{address}{_PATH}", "Meta": dict(meta)}
        url = _post(cluster, "auth-url", login | start)["AuthURL"]
        state = _query_of(url)["state"]
        if listener is not None:
            listener.state = state
        if is_remote:
            print_message(f"Open this URL in a browser on any machine, and sign in:\n\n  {url}\n")
            print_message(
                f"The browser then fails to load a page at {address}. "
                "Paste the address of that page here, and press Enter:"
            )
        else:
            print_message(f"Sign in with your browser. If it does not open, go to:\n\n  {url}\n")
            threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
        response = _await_response(listener, state, reads_stdin=is_remote)
    if "error" in response:
        reason = response.get("error_description") or response["error"]
        fail(f"the provider did not sign you in: {reason[:500]!r}")
    return _post(cluster, "callback", login | {"State": state, "Code": response.get("code", "")})


def _has_browser() -> bool:
    """Without a display, ``webbrowser`` would start a text browser, which few providers support."""
    return sys.platform == "darwin" or any(
        map(os.environ.get, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))
    )


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    if not (host and port.isdecimal() and 0 < int(port) < 65536):
        fail("--oidc-callback-listen-addr must be HOST:PORT, such as localhost:8550", code=2)
    return host.strip("[]"), int(port)


def _post(cluster: ClusterAccess, route: str, fields: Mapping[str, object]) -> dict[str, Any]:
    body = json.dumps(fields).encode()
    try:
        reply = cluster.call(
            lambda kv: kv.requester.request("POST", f"/v1/acl/oidc/{route}", body=body)
        )
    except PermissionDenied as error:
        if error.reason == Reason.ACL_NOT_FOUND:
            fail(f"the cluster has no auth method {fields['AuthMethod']}", code=2)
        raise
    return parse_object(reply.body)


def _query_of(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.strip().partition("?")[2].partition("#")[0]))


def _await_response(listener: _Listener | None, state: str, *, reads_stdin: bool) -> dict[str, str]:
    """Return the parameters of the redirect, from the browser or from a pasted line."""
    # epoll rejects a regular file as standard input, and macOS cannot poll a terminal.
    selector = selectors.SelectSelector() if sys.platform == "darwin" else selectors.PollSelector()
    for source in ([listener.fileno()] if listener else []) + ([_STDIN] if reads_stdin else []):
        selector.register(source, selectors.EVENT_READ)
    deadline, pasted = time.monotonic() + _WAIT_S, b""
    while listener is None or not listener.response:
        if time.monotonic() > deadline:
            fail(f"the sign-in was not completed within {_WAIT_S // 60} minutes")
        for ready, _ in selector.select(_POLL_S):
            if listener is not None and ready.fd == listener.fileno():
                listener.handle_request()
                continue
            chunk = os.read(_STDIN, 65536)
            *lines, pasted = (pasted + (chunk or b"\n")).split(b"\n")
            for line in filter(bytes.strip, lines):
                response = _query_of(line.decode(errors="replace"))
                if response.get("state") == state:
                    return response
                print_message("That is not the address from this sign-in. Paste all of it:")
            if not chunk:
                fail("standard input ended before the address from the browser was pasted")
    return listener.response


class _Listener(ThreadingHTTPServer):
    """Receives the redirect. It uses threads because browsers open connections that they leave idle."""

    def __init__(self, host: str, port: int) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.state = ""
        self.response: dict[str, str] = {}
        super().__init__((host, port), _Redirect)

    def handle_error(self, *_: object) -> None:
        """Ignore a connection that the browser drops."""


class _Redirect(BaseHTTPRequestHandler):
    server: _Listener

    def do_GET(self) -> None:
        response = _query_of(self.path)
        if urlsplit(self.path).path != _PATH or response.get("state") != self.server.state:
            self.send_error(404, explain="This is not the sign-in that kvnode login is waiting for")
            return
        page = b"You can close this tab. The result of the sign-in is shown in your terminal.\n"
        try:
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            self.send_header("Content-Length", str(len(page)))
            self.end_headers()
            self.wfile.write(page)
        finally:
            self.server.response = response

    def log_message(self, *_: object) -> None:
        """Log nothing, because the URL contains the code."""
