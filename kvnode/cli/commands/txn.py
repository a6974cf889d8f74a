"""``kvnode kv txn``: several operations in one step."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import Annotated, Final

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.formatting import document
from kvnode.cli.inputs import opened
from kvnode.cli.output import Output, OutputOption, brief, emit_json, emit_table, fail, say
from kvnode.client.results import parse_results
from kvnode.client.transactions import Transaction
from kvnode.errors import TransactionFailed
from kvnode.text.decoding import decode_text

_OPERATIONS: Final[dict[str, tuple[str, Callable[..., object]]]] = {
    "put": ("KEY VALUE", lambda made, key, value: made.put(key, value)),
    "cas": ("KEY INDEX VALUE", lambda made, key, index, v: made.put(key, v, cas=int(index))),
    "get": ("KEY", lambda made, key: made.get(key)),
    "list": ("PREFIX", lambda made, prefix: made.list(prefix)),
    "delete": ("KEY", lambda made, key: made.delete(key)),
    "delete-cas": ("KEY INDEX", lambda made, key, index: made.delete(key, cas=int(index))),
    "delete-tree": ("PREFIX", lambda made, prefix: made.delete_tree(prefix)),
    "check": ("KEY INDEX", lambda made, key, index: made.check(key, int(index))),
    "check-missing": ("KEY", lambda made, key: made.check_missing(key)),
    "check-session": ("KEY SESSION", lambda made, key, session: made.check_session(key, session)),
    "lock": ("KEY SESSION VALUE", lambda made, key, session, v: made.acquire(key, v, session)),
    "unlock": ("KEY SESSION VALUE", lambda made, key, session, v: made.release(key, v, session)),
}
"""By the first word of a line: what follows, and what it becomes."""


def txn(
    cluster: Cluster,
    file: Annotated[str, typer.Argument(help="File with the operations; - is stdin.")] = "-",
    output: OutputOption = Output.text,
) -> None:
    """Do several operations in one step: all of them, or none. Exit code 1 when one did not fit.

    The file is what Consul's /v1/txn takes, or one operation per line, with quotes as in a shell: put KEY VALUE,
    cas KEY INDEX VALUE, get KEY, list PREFIX, delete KEY, delete-cas KEY INDEX, delete-tree PREFIX, check KEY INDEX,
    check-missing KEY, check-session KEY SESSION, lock KEY SESSION VALUE, unlock KEY SESSION VALUE. Prints what
    was read.

    Examples: kvnode kv txn changes.json · echo 'put app/color "dark red"' | kvnode kv txn
    """  # noqa: E501
    with opened(file) as opened_file:
        given = opened_file.read()
    try:
        text = decode_text(given)
        operations = given if text.lstrip().startswith("[") else _operations(text)
    except ValueError as error:
        fail(str(error), code=2)
    try:
        reply = cluster.ask(
            lambda kv: kv.requester.ask("PUT", "/v1/txn", body=operations, once=True)
        )
    except TransactionFailed as error:
        fail(f"nothing was changed: {error}")
    pairs = parse_results(reply.body)
    if output is Output.json:
        emit_json([document(pair) for pair in pairs])
        return
    # Of what was written, the server tells the indexes without the value.
    rows = [(pair.key, pair.modify_index, brief(pair.value)) for pair in pairs]
    if rows:
        emit_table(("key", "modify_index", "value"), rows)
    say("done")


def _operations(text: str) -> bytes:
    """Translate lines.

    Raises:
        ValueError: One of them is no operation; the message does not repeat it.
    """
    made: Transaction[bytes] = Transaction(lambda document: document)
    for number, line in enumerate(text.split("\n"), 1):  # other separators may be within a value
        try:
            words = shlex.split(line, comments=True)
        except ValueError:
            raise ValueError(f"line {number}: a quote has no end") from None
        if not words:
            continue
        word, *given = words
        if word not in _OPERATIONS:
            raise ValueError(f"line {number} begins with none of {', '.join(_OPERATIONS)}")
        form, add = _OPERATIONS[word]
        if len(given) != len(form.split()):
            raise ValueError(f"line {number} is not {word} {form}; quotes keep words together")
        try:
            add(made, *given)
        except ValueError:
            raise ValueError(f"line {number}: INDEX is a number") from None
    return made.commit()
