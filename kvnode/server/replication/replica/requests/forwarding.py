"""Both ends of request forwarding from a follower to the leader (RC-33, RC-58, RC-59).

The writes of one cycle travel in one peer request, and its reads share one read-index request. A write
that the leader definitely did not append for lack of leadership is requeued until its deadline; any
other response is final. Reads are always safe to retry, and are retried when the leader changes. So are
writes with an idempotency key, because the state machine executes them only once.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from kvnode.common.scheduling.steps import Steps, finish
from kvnode.errors import (
    BadRequest,
    DiskNearlyFull,
    KvnodeError,
    LeadershipLost,
    LevelTooLow,
    NotLeader,
    NotNow,
    Overloaded,
    PeerUnreachable,
    RemoteProtocolError,
    Timeout,
)
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.core.store.commands.base import DECLARATIONS, Command, unwrap
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.results import Result
from kvnode.server.core.wire_limits import UNSENT_BYTES_MAX
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.codec import (
    MAY_BE_NEW,
    decode_foreign,
    decoding_result,
    encode_result,
    encoding_result,
    is_long,
)
from kvnode.server.replication.replica.methods import (
    Audience,
    PeerMethod,
    array_of,
    decoded_by,
    unchecked,
)
from kvnode.server.replication.replica.peer_client import PeerClient
from kvnode.server.replication.replica.requests.intake import Intake
from kvnode.server.replication.replica.requests.large_commands import may_be_large
from kvnode.server.replication.replica.requests.pending import (
    SENT,
    PendingRequests,
    ReadRequest,
    WriteRequest,
)
from kvnode.server.replication.replica.settings import ReplicaSettings

WRITE_REQUESTS_MAX = 32
LONG_REQUESTS_MAX = 2
"""Maximum number of in-flight requests with long writes, which delay later ones on the connection."""
READ_REQUESTS_MAX = 2
"""Maximum number of in-flight read-index requests. Further reads are batched into the next one."""
WRITES_PER_REQUEST_MAX = 1024
IDEMPOTENCY_KEYS_MIN = 50_000
"""A write is retried automatically only if the cluster retains at least this many idempotency keys,
which is more than it can write before a request times out.
"""
IDEMPOTENCY_WINDOW_S_MIN = 60.0
"""A write is retried automatically only if idempotency keys are retained for at least this long."""

_CODES: dict[str, type[NotNow]] = {
    "not_leader": NotLeader,
    "overloaded": Overloaded,
    "disk_nearly_full": DiskNearlyFull,
    "leadership_lost": LeadershipLost,
    "timeout": Timeout,
}
_PERMANENT_ERRORS: dict[str, type[BadRequest]] = {
    "level_too_low": LevelTooLow,
    "refused": BadRequest,
}
"""Error codes for writes that the leader would reject again if they were retried."""


class _Window:
    """The requests in flight to one leader.

    Each leader gets a new window, so that an unresponsive former leader cannot use up its successor's.
    """

    __slots__ = ("batches", "leader", "long_writes", "reads", "weight", "writes")

    def __init__(self, leader: NodeId | None) -> None:
        self.leader = leader
        self.writes = 0
        self.long_writes = 0
        self.weight = 0
        """The maximum size in bytes of these writes and their responses."""
        self.reads: list[list[ReadRequest]] = []
        self.batches: list[list[WriteRequest]] = []

    @property
    def is_open(self) -> bool:
        """Whether another batch of writes may be sent."""
        return self.writes < WRITE_REQUESTS_MAX and self.weight < UNSENT_BYTES_MAX


_WriteResponse = Sequence[Any]
"""The outcome of one write: ``("ok", result)`` or ``(code, message, took_effect)``."""
_MALFORMED: Final = "the leader's response is malformed"


def _parse_responses(responses: object) -> Sequence[_WriteResponse]:
    if (
        isinstance(responses, (list, tuple))
        and all(isinstance(a, (list, tuple)) and len(a) in (2, 3) for a in responses)
        and all(isinstance(a[0], str) and (len(a) == 3 or a[0] == "ok") for a in responses)
    ):
        return responses
    raise RemoteProtocolError(_MALFORMED)


WRITE: Final = PeerMethod(
    "write",
    Audience.MEMBERS,
    array_of(unchecked(bytes), 1, WRITES_PER_REQUEST_MAX),
    decoded_by(_parse_responses),
)


class Forwarder:
    """The follower's end: sends queued requests to the leader and completes them."""

    def __init__(
        self,
        settings: ReplicaSettings,
        pending: PendingRequests,
        peers: PeerClient,
        request_read_index: Callable[[NodeId, Done[Index]], None],
        on_progress: Callable[[], None],
        check_level: Callable[[Command, NodeId], KvnodeError | None] = lambda _command, _leader: (
            None
        ),
        is_large_command: Callable[[WriteRequest], bool] = lambda _request: False,
        run_sliced: Callable[[Steps[None]], None] = finish,
    ) -> None:
        """Create a forwarder for the queues of ``pending``.

        ``request_read_index`` is that of ``Confirmations``.
        ``check_level`` returns an error if a ``MAY_BE_NEW`` command is too new for a leader.
        ``is_large_command`` identifies writes that the leader may defer. ``run_sliced`` runs the sliced
        decoding of results. ``on_progress`` is called when the window has capacity again.

        Requeued requests do not trigger ``on_progress``. They wait for the next cycle, at most one
        tick, so that a leader that rejects them immediately is not called in a busy loop.
        """
        self._settings = settings
        self._pending = pending
        self._peers = peers
        self._request_read_index = request_read_index
        self._on_progress = on_progress
        self._check_level = check_level
        self._is_large_command = is_large_command
        self._window = _Window(None)
        self._run_sliced = run_sliced

    def follow(self, leader: NodeId | None) -> None:
        """Switch to a new leader, and requeue the reads (RC-33) and retryable writes sent to the old
        one.

        The old leader's host may be gone, and the transport could take a long time to report that.
        """
        former = self._window
        if former.leader == leader:
            return
        self._window = _Window(leader)
        batches, former.reads = former.reads, []
        for reads in reversed(batches):
            self._pending.put_back(reads)
        writes, former.batches = former.batches, []
        for batch in reversed(writes):
            self._send_again([request for request in batch if self._is_retryable(request)])

    def _is_retryable(self, request: WriteRequest) -> bool:
        """Whether a write may be retried even if it has already been executed (RC-58)."""
        command = unwrap(request.command, Idempotent)
        return (
            isinstance(command, Idempotent)
            and command.keys_max >= IDEMPOTENCY_KEYS_MIN
            and self._settings.idempotency_window_s >= IDEMPOTENCY_WINDOW_S_MIN
        )

    def _send_again(self, requests: Sequence[WriteRequest]) -> None:
        for request in requests:
            request.may_have_run = True
        self._pending.put_back(requests)

    def flush(self, leader: NodeId, *, with_short_writes: bool = True) -> None:
        """Send queued requests to the leader, as far as the window allows."""
        self.follow(leader)
        pending, window = self._pending, self._window
        while with_short_writes and pending.writes and window.is_open:
            self._send_writes(window, leader, self._take_batch(leader, pending.writes))
        while pending.long_writes and window.is_open and window.long_writes < LONG_REQUESTS_MAX:
            self._send_writes(window, leader, self._take_batch(leader, pending.long_writes), long=1)
        if pending.reads and len(window.reads) < READ_REQUESTS_MAX:
            self._send_reads(window, leader, pending.take_reads(SENT))

    def _take_batch(self, leader: NodeId, queue: deque[WriteRequest]) -> list[WriteRequest]:
        """Take the next batch of writes from ``queue``. Large deletes are sent separately instead."""
        batch: list[WriteRequest] = []
        for request in self._take_writes(leader, queue):
            if request.forward_alone or self._is_large_command(request):
                # Use a separate request and window, so that it delays no other write.
                wait_s = self._settings.deletion_wait_s
                self._send_writes(_Window(leader), leader, [request], wait_s=wait_s)
            else:
                batch.append(request)
        return batch

    def _take_writes(self, leader: NodeId, queue: deque[WriteRequest]) -> list[WriteRequest]:
        batch: list[WriteRequest] = []
        size = 0
        while queue and len(batch) < WRITES_PER_REQUEST_MAX:
            size += _weight(queue[0])
            if batch and size > self._settings.forward_batch_bytes_max:
                break
            request = queue.popleft()
            if not self._pending.is_open(request):
                continue
            if type(request.command) in MAY_BE_NEW:
                error = self._check_level(request.command, leader)
                if error is not None:
                    self._pending.finish(request, None, error)
                    continue
            request.stage = SENT
            batch.append(request)
        return batch

    def _send_writes(
        self,
        window: _Window,
        leader: NodeId,
        batch: list[WriteRequest],
        *,
        long: int = 0,
        wait_s: float = 0.0,
    ) -> None:
        if not batch:
            return
        weight = sum(map(_weight, batch))
        window.writes += 1
        window.long_writes += long
        window.weight += weight
        window.batches.append(batch)

        def on_response(
            responses: Sequence[_WriteResponse] | None, error: KvnodeError | None
        ) -> None:
            window.writes -= 1
            window.long_writes -= long
            window.weight -= weight
            if responses is not None and len(responses) != len(batch):
                responses = None
                error = RemoteProtocolError(_MALFORMED)
            pairs = list(zip(batch, responses or [()] * len(batch), strict=True))
            if batch in window.batches:
                window.batches.remove(batch)
            else:  # the retryable writes went to the next leader, so accept only successes for them
                pairs = [
                    (request, response)
                    for request, response in pairs
                    if (response and response[0] == "ok") or not self._is_retryable(request)
                ]
            if error is not None:
                to_retry = self._batch_failed([request for request, _ in pairs], error)
            else:
                to_retry = [
                    request for request, response in pairs if not self._settle(request, response)
                ]
            self._pending.put_back(to_retry)
            if not to_retry:
                self._on_progress()

        payload = [request.data for request in batch]
        timeout = self._settings.request_timeout_s + wait_s
        self._peers.call(leader, WRITE, payload, timeout, on_response)

    def _settle(self, request: WriteRequest, response: _WriteResponse) -> bool:
        """Complete one write. Return False if it should be requeued instead."""
        code, *rest = response
        if code == "ok":
            self._run_sliced(self._finishing(request, rest[0]))
            return True
        message, took_effect = str(rest[0]), rest[1]
        if code == "not_leader" and took_effect == "no":
            request.forward_alone = may_be_large(request)
            return False
        if code in _PERMANENT_ERRORS:
            self._pending.finish(request, None, _PERMANENT_ERRORS[code](message))
            return True
        kind = _CODES.get(code, Timeout)
        if kind is NotLeader:
            kind = LeadershipLost
        effect = "no" if took_effect == "no" else "unknown"
        if effect == "unknown" and self._is_retryable(request):
            request.may_have_run = True
            return False
        self._pending.finish(request, None, kind(message, took_effect=effect))  # type: ignore[arg-type]
        return True

    def _finishing(self, request: WriteRequest, encoded: Any) -> Steps[None]:
        try:
            self._pending.finish(request, (yield from decoding_result(encoded)))
        except RemoteProtocolError as error:
            unknown = Timeout(f"the leader's response cannot be decoded: {error}")
            self._pending.finish(request, None, unknown)

    def _batch_failed(
        self, batch: Sequence[WriteRequest], error: KvnodeError
    ) -> Sequence[WriteRequest]:
        """Handle a batch that received no valid response. Return the writes that may be retried."""
        if isinstance(error, NotNow) and error.took_effect == "no":
            return batch
        message = f"no response from the leader; the outcome is unknown ({error})"
        kind = PeerUnreachable if isinstance(error, PeerUnreachable) else Timeout
        to_retry = []
        for request in batch:
            if self._is_retryable(request):
                request.may_have_run = True
                to_retry.append(request)
            else:
                self._pending.finish(request, None, kind(message, took_effect="unknown"))
        return to_retry

    def _send_reads(self, window: _Window, leader: NodeId, reads: list[ReadRequest]) -> None:
        window.reads.append(reads)

        def on_response(index: Index | None, _error: KvnodeError | None) -> None:
            if reads not in window.reads:
                return  # The reads were requeued for the next leader.
            window.reads.remove(reads)
            if index is None or index < 0:
                self._pending.put_back(reads)
                return
            self._pending.await_store(index, reads)
            self._on_progress()

        self._request_read_index(leader, on_response)


def _weight(request: WriteRequest) -> int:
    """Return the maximum size in bytes of a write plus its response."""
    result_bytes = DECLARATIONS[type(inner := unwrap(request.command))].result_bytes
    return len(request.data) + (result_bytes(inner) if result_bytes else 0)


def serve_writes(
    intake: Intake,
    command_bytes_max: int,
    _sender: Hello,
    payload: Sequence[bytes],
    done: Done[Any],
) -> None:
    """Propose a follower's batch, and respond once every write in it has an outcome.

    The writes come from different clients, so an invalid one is rejected without affecting the others.
    """
    responses: list[Any] = [None] * len(payload)
    long: dict[int, Result] = {}
    missing = len(payload)

    def on_response(position: int, result: Result | None, error: KvnodeError | None) -> None:
        nonlocal missing
        if result is not None and is_long(result):
            long[position] = result
        else:
            responses[position] = _encode_response(result, error)
        missing -= 1
        if missing == 0:
            done(_encoding_long_results(responses, long) if long else responses, None)

    for position, data in enumerate(payload):
        try:
            command = decode_foreign(data, command_bytes_max)
        except RemoteProtocolError as error:
            on_response(position, None, BadRequest(str(error)))
            continue
        intake.write(
            command,
            partial(on_response, position),
            data=data,
            local_only=True,
            is_batched=len(payload) > 1,
        )


def _encoding_long_results(responses: list[Any], long: dict[int, Result]) -> Steps[list[Any]]:
    """Encode the long results into ``responses``, releasing each one afterwards."""
    for position in list(long):
        responses[position] = ("ok", (yield from encoding_result(long.pop(position))))
        yield  # freeing the results took time, so send the response in a later slice
    return responses


def _encode_response(result: Result | None, error: KvnodeError | None) -> Sequence[Any]:
    if error is None:
        assert result is not None, "a callback receives a value or an error"
        return ("ok", encode_result(result))
    effect = error.took_effect if isinstance(error, NotNow) else "unknown"
    if isinstance(error, BadRequest):
        effect = "no"
    for code, kind in (*_PERMANENT_ERRORS.items(), *_CODES.items()):
        if isinstance(error, kind):
            return (code, str(error), effect)
    if effect == "no":
        return ("not_leader", str(error), effect)
    return ("timeout", str(error), effect)
