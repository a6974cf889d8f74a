"""Combines the responses of a write and its ``Write.companion``."""

from kvnode.server.api.http.messages import Respond, Response


class PairedResponse:
    """Responds once both writes have ended, in either order."""

    def __init__(self, respond: Respond) -> None:
        self._respond = respond
        self._main: Response | None = None
        self._head: bytes | None = None

    def of_main(self, response: Response) -> None:
        """Take the response that the client receives."""
        self._main = response
        self._send_if_complete()

    def of_companion(self, response: Response) -> None:
        """Take the header lines of a success. The client recognizes a failure by their absence."""
        self._head = response.head if response.status == 200 else b""
        self._send_if_complete()

    def _send_if_complete(self) -> None:
        main = self._main
        if main is not None and self._head is not None:
            self._respond(Response(main.status, main.head + self._head, main.body))
