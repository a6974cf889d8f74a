"""The one hop from a follower to the leader, both ends (RC-33, RC-58, RC-59).

Writes that gathered in a turn travel in one request, and so does the question for a read index. An
answer "certainly not appended" puts a write back into the queue until its deadline; anything else is
final. Reads are always safe to ask again, and are when the leader changes. So are writes with an idempotency
key: the log executes them once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Any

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
from kvnode.ports import Done, Hello, Transport
from kvnode.raft.types import Index, NodeId
from kvnode.replica.codec import (
    MAY_BE_NEW,
    decode_foreign,
    decoding_result,
    encode_result,
    encoding_result,
    is_long,
)
from kvnode.replica.requests.intake import Intake
from kvnode.replica.requests.large_deletions import may_be_large
from kvnode.replica.requests.pending import SENT, PendingRequests, ReadRequest, WriteRequest
from kvnode.replica.requests.service import LEVELS
from kvnode.replica.settings import ReplicaSettings
from kvnode.scheduling.steps import Steps, finish
from kvnode.store.commands.acl import without_permit
from kvnode.store.commands.base import Command
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.kv_extra import KvCopy
from kvnode.store.commands.txn import PAIR_OVERHEAD, Txn
from kvnode.store.results import Result
from kvnode.wire_limits import UNSENT_BYTES_MAX

WRITE_REQUESTS_MAX = 32
LONG_REQUESTS_MAX = 2
"""Of these, how many may carry long writes: short ones that come later wait behind them on the connection."""
READ_REQUESTS_MAX = 2
"""Requests under way to the leader; what comes meanwhile gathers into the next one."""
WRITES_PER_REQUEST_MAX = 1024
REMEMBERED_MIN = 50_000
"""Idempotency keys that the cluster has to remember before a write is sent again unasked: more than it writes
in the time that a request has."""
REMEMBERED_S_MIN = 60.0
"""The same for how long it remembers them."""

_CODES: dict[str, type[NotNow]] = {
    "not_leader": NotLeader,
    "overloaded": Overloaded,
    "disk_nearly_full": DiskNearlyFull,
    "leadership_lost": LeadershipLost,
    "timeout": Timeout,
}
_REFUSED: dict[str, type[BadRequest]] = {"level_too_low": LevelTooLow, "refused": BadRequest}
"""Codes of writes that the leader would not take again either."""


class _Window:
    """What is under way to one leader. The next leader gets a window of its own: an old one that does
    not answer must not hold its place.
    """

    __slots__ = ("batches", "leader", "long_writes", "reads", "weight", "writes")

    def __init__(self, leader: NodeId | None) -> None:
        self.leader = leader
        self.writes = 0
        self.long_writes = 0
        self.weight = 0
        """Bytes that these writes and their answers may need."""
        self.reads: list[list[ReadRequest]] = []
        self.batches: list[list[WriteRequest]] = []

    @property
    def is_open(self) -> bool:
        """Whether one more request of writes may be sent."""
        return self.writes < WRITE_REQUESTS_MAX and self.weight < UNSENT_BYTES_MAX


class Forwarder:
    """A follower's side: carries the waiting requests to the leader."""

    def __init__(
        self,
        settings: ReplicaSettings,
        pending: PendingRequests,
        transport: Transport,
        on_progress: Callable[[], None],
        refusal: Callable[[Command, NodeId], KvnodeError | None] = lambda _command, _leader: None,
        is_large_deletion: Callable[[WriteRequest], bool] = lambda _request: False,
        in_turns: Callable[[Steps[None]], None] = finish,
    ) -> None:
        """Work on the queues of ``pending``.

        ``refusal`` says why a command that ``MAY_BE_NEW`` may not be sent to a leader, and
        ``is_large_deletion`` what a leader may keep for a while. ``in_turns`` reads its results.
        ``on_progress`` is called when the window opened. Requests that were put back wait for the next
        turn that something else causes, at the latest the next tick: a leader that refuses at once
        must not be asked in a hot loop.
        """
        self._settings = settings
        self._pending = pending
        self._transport = transport
        self._on_progress = on_progress
        self._refusal = refusal
        self._is_large_deletion = is_large_deletion
        self._window = _Window(None)
        self._in_turns = in_turns

    def follow(self, leader: NodeId | None) -> None:
        """Who leads now. Reads that an earlier leader still has are asked again (RC-33), and so are the
        writes that may be: its host may be gone, and nobody would say so for long.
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
            self._send_again([request for request in batch if self._is_repeatable(request)])

    def _is_repeatable(self, request: WriteRequest) -> bool:
        """Whether a write may be sent again although it may have been executed (RC-58)."""
        command = without_permit(request.command)
        return (
            isinstance(command, Idempotent)
            and command.keys_max >= REMEMBERED_MIN
            and self._settings.idempotency_window_s >= REMEMBERED_S_MIN
        )

    def _send_again(self, requests: Sequence[WriteRequest]) -> None:
        for request in requests:
            request.is_unsure = True
        self._pending.put_back(requests)

    def flush(self, leader: NodeId) -> None:
        """Send what waits to the leader, as far as the window allows."""
        self.follow(leader)
        pending, window = self._pending, self._window
        while pending.writes and window.is_open:
            self._send_writes(window, leader, self._take_batch(leader, pending.writes))
        while pending.long_writes and window.is_open and window.long_writes < LONG_REQUESTS_MAX:
            self._send_writes(window, leader, self._take_batch(leader, pending.long_writes), long=1)
        if pending.reads and len(window.reads) < READ_REQUESTS_MAX:
            self._send_reads(window, leader, pending.take_reads(SENT))

    def _take_batch(self, leader: NodeId, queue: deque[WriteRequest]) -> list[WriteRequest]:
        """Take the writes that travel together, and send the large deletions among them."""
        batch: list[WriteRequest] = []
        for request in self._take_writes(leader, queue):
            if request.travels_alone or self._is_large_deletion(request):
                # Nobody shall wait with it: it travels alone, and takes no place from others.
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
                refusal = self._refusal(request.command, leader)
                if refusal is not None:
                    self._pending.finish(request, None, refusal)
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

        def answered(answers: Any, error: KvnodeError | None) -> None:
            window.writes -= 1
            window.long_writes -= long
            window.weight -= weight
            if error is None and not _is_answer_list(answers, len(batch)):
                error = RemoteProtocolError("the leader's answer has the wrong form")
            pairs = list(zip(batch, answers if error is None else repeat(None), strict=False))
            if batch in window.batches:
                window.batches.remove(batch)
            else:  # the next leader is asked for some of them: of those only a result counts
                pairs = [
                    (request, answer)
                    for request, answer in pairs
                    if (answer and answer[0] == "ok") or not self._is_repeatable(request)
                ]
            if error is not None:
                back = self._batch_failed([request for request, _ in pairs], error)
            else:
                back = [request for request, answer in pairs if not self._settle(request, answer)]
            self._pending.put_back(back)
            if not back:
                self._on_progress()

        payload = [request.data for request in batch]
        timeout = self._settings.request_timeout_s + wait_s
        self._transport.request(leader, "write", payload, timeout, answered)

    def _settle(self, request: WriteRequest, answer: Any) -> bool:
        """Answer one write. False: it was certainly not appended, and waits for a leader again."""
        code, *rest = answer
        if code == "ok":
            self._in_turns(self._finishing(request, rest[0]))
            return True
        text, took_effect = str(rest[0]), rest[1]
        if code == "not_leader" and took_effect == "no":
            request.travels_alone = may_be_large(request)
            return False
        if code in _REFUSED:
            self._pending.finish(request, None, _REFUSED[code](text))
            return True
        kind = _CODES.get(code, Timeout)
        if kind is NotLeader:
            kind = LeadershipLost
        effect = "no" if took_effect == "no" else "unknown"
        if effect == "unknown" and self._is_repeatable(request):
            request.is_unsure = True
            return False
        self._pending.finish(request, None, kind(text, took_effect=effect))  # type: ignore[arg-type]
        return True

    def _finishing(self, request: WriteRequest, encoded: Any) -> Steps[None]:
        try:
            self._pending.finish(request, (yield from decoding_result(encoded)))
        except RemoteProtocolError as error:
            unknown = Timeout(f"the leader's answer is unreadable: {error}")
            self._pending.finish(request, None, unknown)

    def _batch_failed(
        self, batch: Sequence[WriteRequest], error: KvnodeError
    ) -> Sequence[WriteRequest]:
        """The batch as a whole has no answer. Returns the writes that may be tried again."""
        if isinstance(error, NotNow) and error.took_effect == "no":
            return batch
        text = f"the leader could not be heard; the outcome is unknown ({error})"
        kind = PeerUnreachable if isinstance(error, PeerUnreachable) else Timeout
        back = []
        for request in batch:
            if self._is_repeatable(request):
                request.is_unsure = True
                back.append(request)
            else:
                self._pending.finish(request, None, kind(text, took_effect="unknown"))
        return back

    def _send_reads(self, window: _Window, leader: NodeId, reads: list[ReadRequest]) -> None:
        window.reads.append(reads)

        def answered(index: Any, error: KvnodeError | None) -> None:
            if reads not in window.reads:
                return  # Taken over by the next leader's window.
            window.reads.remove(reads)
            if error is not None or type(index) is not int or index < 0:
                self._pending.put_back(reads)
                return
            self._pending.await_store(Index(index), reads)
            self._on_progress()

        timeout = self._settings.read_index_timeout_s
        self._transport.request(leader, "read_index", None, timeout, answered)


def _weight(request: WriteRequest) -> int:
    """Return how many bytes a write may need on the way there, or on the way back."""
    command: object = without_permit(request.command)
    if type(command) is Idempotent:
        command = command.command
    answer = 0
    if type(command) is Txn:
        answer = command.read_bytes_max + len(command.ops) * PAIR_OVERHEAD
    elif type(command) is KvCopy:
        answer = command.key_bytes_max  # a refusal names a key
    return len(request.data) + answer


def _is_answer_list(answers: Any, count: int) -> bool:
    return (
        isinstance(answers, (list, tuple))
        and len(answers) == count
        and all(isinstance(a, (list, tuple)) and len(a) in (2, 3) for a in answers)
        and all(isinstance(a[0], str) and (len(a) == 3 or a[0] == "ok") for a in answers)
    )


# -- the leader's end -----------------------------------------------------------------------------


def serve_writes(
    intake: Intake,
    command_bytes_max: int,
    sender: Hello,
    payload: Any,
    done: Done[Any],
) -> None:
    """Propose a follower's batch; answer when every write of it has an outcome.

    They are many clients' writes: one that cannot be taken is refused alone.
    """
    if not isinstance(payload, (list, tuple)) or not 0 < len(payload) <= WRITES_PER_REQUEST_MAX:
        done(None, RemoteProtocolError("a forwarded batch has the wrong form"))
        return
    is_patient = sender.level >= LEVELS["write of a large deletion"]
    answers: list[Any] = [None] * len(payload)
    long: dict[int, Result] = {}
    missing = len(payload)

    def answered(position: int, result: Result | None, error: KvnodeError | None) -> None:
        nonlocal missing
        if result is not None and is_long(result):
            long[position] = result
        else:
            answers[position] = _answer(result, error)
        missing -= 1
        if missing == 0:
            done(_completing(answers, long) if long else answers, None)

    for position, data in enumerate(payload):
        try:
            command = decode_foreign(data, command_bytes_max)
        except RemoteProtocolError as error:
            answered(position, None, BadRequest(str(error)))
            continue
        intake.write(
            command,
            partial(answered, position),
            data=data,
            local_only=True,
            is_patient=is_patient,
            has_company=len(payload) > 1,
        )


def _completing(answers: list[Any], long: dict[int, Result]) -> Steps[list[Any]]:
    """Put the long results in their places, and let go of each."""
    for position in list(long):
        answers[position] = ("ok", (yield from encoding_result(long.pop(position))))
        yield  # to free it took a part of this turn, and so would sending
    return answers


def _answer(result: Result | None, error: KvnodeError | None) -> Sequence[Any]:
    if error is None:
        assert result is not None, "a completion has a value or an error"
        return ("ok", encode_result(result))
    effect = error.took_effect if isinstance(error, NotNow) else "unknown"
    if isinstance(error, BadRequest):
        effect = "no"
    for code, kind in (*_REFUSED.items(), *_CODES.items()):
        if isinstance(error, kind):
            return (code, str(error), effect)
    if effect == "no":
        return ("not_leader", str(error), effect)
    return ("timeout", str(error), effect)
