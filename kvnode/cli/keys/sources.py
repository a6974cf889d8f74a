"""Reads the sources of ``kv diff`` and ``kv import --from``: prefixes, files, archives and other clusters."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from typing import IO, Annotated, Any, Final, NamedTuple

import typer

from kvnode.cli.archives.age_keys import IdentityFiles
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.hints import warn
from kvnode.cli.inputs import argument_text, path
from kvnode.cli.keys.file_items import read_inputs
from kvnode.cli.keys.moments import call_on_history, parse_moment, read_moment
from kvnode.cli.output import fail
from kvnode.cli.progress import progress
from kvnode.client import ClientTls, KvnodeClient, KVPair, Source
from kvnode.client.sensitive import read_marks
from kvnode.common.formats import Item
from kvnode.common.formats.consul import Export, knows_ttls
from kvnode.common.formats.options import ReadOptions
from kvnode.common.sensitive import Marks
from kvnode.errors import BadArchive, BadRequest, PermissionDenied
from kvnode.server.api.backup.encryption import START_BYTES, is_encrypted

_GZIP: Final = b"\x1f\x8b"
_PANEL: Final = "Other cluster"


def _other_file(name: str, content: str) -> Any:
    return typer.Option(
        name, metavar="FILE", rich_help_panel=_PANEL, help=f"{content} for the other cluster."
    )


@dataclass(frozen=True, slots=True)
class OtherCredentials:
    """The ``--other-…`` options, which name files."""

    token_file: Annotated[
        str,
        typer.Option(
            "--other-token-file",
            metavar="FILE",
            rich_help_panel=_PANEL,
            help="File with the ACL token for the other cluster. Default: $KVNODE_OTHER_TOKEN, or none.",
        ),
    ] = ""
    ca_file: Annotated[str, _other_file("--other-ca-file", "CA certificate")] = ""
    client_cert: Annotated[str, _other_file("--other-client-cert", "Client certificate")] = ""
    client_key: Annotated[str, _other_file("--other-client-key", "Private key")] = ""

    def cluster(self, address: str, timeout_s: float) -> ClusterAccess:
        """Return a connection that uses none of our own cluster's options and variables."""
        ca, cert, key = map(os.path.expanduser, (self.ca_file, self.client_cert, self.client_key))
        token = os.environ.get("KVNODE_OTHER_TOKEN", "")
        return ClusterAccess(
            addresses=[address],
            timeout_s=timeout_s,
            tls=ClientTls(ca_file=ca, cert_file=cert, key_file=key),
            token=argument_text(f"@{self.token_file}") if self.token_file else token,
        )


class TtlKeys(StrEnum):
    """The values of ``--ttl-keys``."""

    keep = "keep"
    omit = "omit"
    permanent = "permanent"

    def apply(self, source: Source) -> Source:
        """Return the source with this treatment of its keys that have a TTL."""
        if self is TtlKeys.keep:
            return source
        pairs = {
            name: replace(pair, ttl="")
            for name, pair in source.pairs.items()
            if not pair.ttl or self is TtlKeys.permanent
        }
        return replace(source, pairs=pairs)


class Location(NamedTuple):
    """A source as it is written: ``[ORIGIN#]PREFIX[@WHEN]``, where a lone ``ORIGIN`` means all its keys."""

    origin: str
    """``@FILE`` or a URL, or empty for our own cluster."""
    prefix: str
    as_of: int | datetime | None
    argument: str
    """The source as the user wrote it."""

    @classmethod
    def parse(cls, text: str) -> Location:
        """Split an argument. A prefix always means a folder."""
        argument = text
        origin = ""
        as_of = None
        if text.startswith(("@", "http://", "https://", "s3://")):
            origin, _, text = text.rpartition("#") if "#" in text else (text, "", "")
        prefix, at, when = text.rpartition("@")
        # A prefix may contain @, as in npm/@scope/, but then it ends in a slash.
        if at and not when.endswith("/"):
            try:
                text, as_of = prefix, read_moment(when)
            except ValueError as error:
                fail(f"{error}; if it is part of the prefix, end it with a slash", code=2)
        return cls(origin, f"{text.strip('/')}/".lstrip("/"), as_of, argument)

    @property
    def is_cluster(self) -> bool:
        """Whether it is in another cluster."""
        return self.origin.startswith("http")


def read_location(
    cluster: ClusterAccess, location: Location, other: OtherCredentials, keys: IdentityFiles
) -> Source:
    """Read a source, or exit. Warn if it has no keys."""
    try:
        source = _read(cluster, location, other, keys)
    except PermissionDenied as error:
        # For a team's token, a mistyped source is not empty but forbidden.
        if advice := _advice_on_typo(location):
            fail(f"{error}; {advice}", code=2)
        raise
    if not (source.pairs or source.missing):
        problem = f"the source {location.argument!r} has no keys"
        if advice := _advice_on_typo(location):
            fail(f"{problem}; {advice}", code=2)
        warn(f"{problem}{' that can be read' if source.incomplete_prefixes else ''}")
    return source


def with_cluster_marks(cluster: ClusterAccess, source: Source, prefix: str) -> Source:
    """Add the marks that our cluster now has for the names of a foreign source, which begin with a prefix."""
    if source.marks is None or not has_full_names(source):
        return source

    async def read(kv: KvnodeClient) -> Marks | None:
        with suppress(BadRequest):
            marks = (await read_marks(kv.requester)).value
            return marks.moved(prefix, "").over(source.pairs)
        return None

    marks = cluster.call(read)
    return replace(source, marks=marks and marks | source.marks)


def _advice_on_typo(location: Location) -> str:
    """Return the remedy if a folder's name looks like a file or a time that lacks its @."""
    if location.origin:
        return ""
    argument = location.argument
    file = argument.rpartition("#")[0]
    if file and os.path.isfile(path(file)):
        return f"to read the file {file}, write {'@' + argument!r}"
    with suppress(ValueError):
        parse_moment(argument)
        return f"write {'PREFIX/@' + argument!r} for an earlier state, or {argument + '/'!r} for that folder"
    return ""


def _read(
    cluster: ClusterAccess, location: Location, other: OtherCredentials, keys: IdentityFiles
) -> Source:
    origin, prefix, as_of, _ = location
    if location.is_cluster:
        cluster = other.cluster(origin, cluster.timeout_s)
    if location.is_cluster or not origin:
        with progress("reading"):
            return call_on_history(cluster, prefix, lambda kv: kv.source(prefix, as_of=as_of))
    if as_of is not None:
        fail(f"{origin} has no history; remove the @ and the time after the prefix", code=2)
    if origin.startswith("s3://") or _is_archive(origin[1:]):
        return read_archive(origin.removeprefix("@"), prefix, keys)
    given = "-" if origin == "@-" else origin
    [items] = read_inputs([given], None, ReadOptions(environment=os.environ), prefix)
    return file_source(items, prefix)


class _ConfigurationFile(Source):
    """The keys of a file that is not an export."""


def has_full_names(source: Source) -> bool:
    """Whether a source's keys are named as in a cluster, unlike those of a configuration file."""
    return not isinstance(source, _ConfigurationFile)


def file_source(items: Sequence[Item], prefix: str = "") -> Source:
    """Return the items of a file that are under a prefix."""
    is_export = isinstance(items, Export)
    source = (Source if is_export else _ConfigurationFile).of(
        (key[len(prefix) :], value, flags, ttl)
        for key, value, flags, ttl in items
        if key.startswith(prefix)
    )
    return replace(source, has_ttls=knows_ttls(items))


def _is_archive(name: str) -> bool:
    with suppress(OSError):
        if path(name).is_file():  # reading from a pipe would consume it
            with path(name).open("rb") as file:
                start = file.read(START_BYTES)
                return start.startswith(_GZIP) or is_encrypted(start)
    return False


def read_archive(name: str, prefix: str, keys: IdentityFiles) -> Source:
    """Read a prefix out of a snapshot archive in a file, on stdin or in S3, or exit with 2."""
    from kvnode.cli.archives.archive_keys import read_source

    with _archive_or_exit(name, keys) as archive, progress("reading"):
        return read_source(archive, prefix)


def stream_archive(name: str, prefix: str, keys: IdentityFiles) -> Iterator[KVPair]:
    """Yield the keys that ``read_archive`` returns, without holding them all in memory."""
    from kvnode.cli.archives.archive_keys import stream_pairs

    with _archive_or_exit(name, keys) as archive:
        yield from stream_pairs(archive, prefix)


@contextmanager
def _archive_or_exit(name: str, keys: IdentityFiles) -> Iterator[IO[bytes]]:
    from kvnode.cli.archives.archive_input import open_archive

    with open_archive(name, keys, code=2) as archive:
        try:
            yield archive
        except BadArchive as error:
            fail(f"{name}: {error}", code=2)
