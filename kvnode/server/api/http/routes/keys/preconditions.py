"""``If-Match`` and ``If-None-Match`` on key writes (RFC 9110 §13.1).

Keys have no entity tags, so only ``*``, which stands for any existing key, can match. The condition becomes
part of the command, so it is evaluated atomically with the write.
"""

from collections.abc import Mapping
from functools import partial

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.operations import Write, WriteResponse
from kvnode.server.api.http.unimplemented_options import IF_MATCH, IF_NONE_MATCH, unsupported_header
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.commands.sessions import KvLock, KvPut, PutMode
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.results import Result, TxnOutcome


def with_headers(write: Write, headers: Mapping[str, str], settings: HttpSettings) -> Write:
    """Return a write that responds with 412 and changes nothing if a conditional header is false.

    Raises:
        ApiError: The condition can never be true (412), or the command cannot express it (400).
    """
    if_match, must_be_absent = headers.get(IF_MATCH), headers.get(IF_NONE_MATCH) == "*"
    if if_match and (if_match != "*" or must_be_absent):
        raise ApiError(412, "not changed: If-Match cannot match; to compare the index, use ?cas")
    if if_match:
        command = _if_present(write.command, settings)
    elif must_be_absent:
        command = _if_absent(write.command)
    else:
        return write
    if command is write.command:
        return write
    name = IF_MATCH if if_match else IF_NONE_MATCH
    return Write(command, partial(_respond, write, name), write.v1, queue_s=write.queue_s)


def _if_absent(command: Command) -> Command:
    match command:
        case KvLock():
            key, value, flags = command.key, command.value, command.flags
            return KvPut(key, value, flags, cas=0, session=command.session, mode=PutMode.LOCK)
        case KvCopy() if command.tree and not command.overwrite:
            return command
        case KvSet() | KvPut() | KvAdd() | KvDelete() | KvCopy(tree=False) if not command.cas:
            return command if command.cas == 0 else command._replace(cas=0)
        case _:
            raise unsupported_header(IF_NONE_MATCH)


def _if_present(command: Command, settings: HttpSettings) -> Command:
    match command:
        case KvDelete() | KvDeleteTree():  # deleting a missing key changes nothing
            return command
        case KvSet() | KvPut() | KvAdd() | KvCopy() if command.cas:
            return command
        case KvSet() if command.cas is None:
            exists = TxnOp(Verb.GET, command.key)
            store = TxnOp(Verb.SET, command.key, command.value, command.flags)
            return Txn((exists, store), settings.txn_read_bytes_max)
        case _:
            raise unsupported_header(IF_MATCH)


def _respond(write: Write, header: str, result: Result) -> WriteResponse:
    if isinstance(outcome := result.value, TxnOutcome):
        index = 0 if outcome.errors else outcome.pairs[-1].modify_index
        result = result._replace(value=not outcome.errors, modify_index=index)
    if result.value is False:
        raise ApiError(412, f"not changed: the condition {header}: * is false")
    return write.build_response(result)
