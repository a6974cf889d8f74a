"""A plan that is saved for review: its file, and the changes of the target that invalidate it."""

import json
import os
import re
import secrets
import tempfile
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from functools import cached_property
from hashlib import sha256
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from kvnode.client.differences import Basis, Difference, Plan, Source, lock_reason
from kvnode.client.exclusions import Exclusions
from kvnode.client.results import KVPair
from kvnode.common.limits import INPUT_FILE, LimitError
from kvnode.common.paths import exists, is_file
from kvnode.errors import BadPlan

_MAGIC: Final = b"kvnode-plan "
_HEADER: Final = re.compile(_MAGIC + rb"1 sha256=([0-9a-f]{64})\n")


class SavedChange(NamedTuple):
    """The change of one key."""

    modify_index: int
    """The key's index when it was planned, or 0 if it did not exist."""
    digest: str
    """The ``digest_of`` that state. A restore can give the same index to another value."""
    value: str | None
    """The new value in base64. None deletes the key."""
    flags: int

    def new_pair(self, key: str, ttl: str = "") -> KVPair | None:
        """Return the planned state."""
        if self.value is None:
            return None
        return Source.of([(key, b64decode(self.value, validate=True), self.flags, ttl)]).pairs[key]


def digest_of(pair: KVPair | None) -> str:
    """Return a hash of a key's value, flags and TTL, or an empty string if it does not exist."""
    if pair is None:
        return ""
    return sha256(f"{pair.flags} {pair.ttl} ".encode() + pair.value).hexdigest()[:32]


@dataclass(frozen=True, kw_only=True)
class SavedPlan:
    """The content of a plan's file. All keys have their full names."""

    cluster: str
    index: int
    """An index from just before the target was read, or 0 if it is unknown."""
    prefix: str
    prune: bool
    changes: Mapping[str, SavedChange]
    equal: Mapping[str, str]
    """The ``digest_of`` each key that needed no change."""
    excluded: list[str]
    skipped: Mapping[str, str]
    gaps: Mapping[str, str]
    salt: str
    """Random, because the ID is public and could otherwise confirm a guess at a value."""
    unmatched: list[str] = field(default_factory=list)
    """The names in ``excluded`` that selected no key."""
    ttls: Mapping[str, str] = field(default_factory=dict)
    """The TTLs of the keys in ``changes`` that get one."""
    is_filtered: bool = False
    """Whether the plan prunes, and ACLs may have hidden keys from it."""
    marks: list[str] = field(default_factory=list)
    """The sensitive marks that the target inherits."""
    empty_inputs: list[str] = field(default_factory=list)
    """The names of the inputs that had no keys."""

    @classmethod
    def of(cls, plan: Plan, basis: Basis, cluster: str) -> SavedPlan:
        """Convert a result of ``KvnodeClient.plan``, or raise ``BadPlan``."""
        for name in (basis.prefix, *(change.key for change in plan.changes)):
            if name.encode(errors="replace").decode() != name:
                raise BadPlan(f"a saved plan cannot have {name!r}, because it is not valid UTF-8")
        changes = {
            key: SavedChange(
                old.modify_index if old else 0,
                digest_of(old),
                b64encode(new.value).decode() if new else None,
                new.flags if new else 0,
            )
            for key, old, new in plan.in_write_order()
        }
        return cls(
            cluster=cluster,
            index=basis.index,
            prefix=basis.prefix,
            prune=basis.prune,
            changes=changes,
            equal={pair.key: digest_of(pair) for pair in basis.equal},
            excluded=list(basis.exclusions.names),
            skipped=dict(plan.skipped),
            gaps=dict(plan.gaps),
            salt=secrets.token_hex(16),
            unmatched=list(basis.exclusions.unmatched),
            ttls={key: new.ttl for key, _, new in plan.changes if new and new.ttl},
            is_filtered=basis.is_filtered and basis.prune,
            marks=sorted(plan.marks.names),
            empty_inputs=list(plan.empty_inputs),
        )

    @classmethod
    def read(cls, path: str | os.PathLike[str]) -> SavedPlan:
        """Read a file. Raise ``BadPlan`` unless it is exactly as it was saved, or ``OSError``."""
        try:
            with open(path, "rb") as file:
                fields = json.loads(_verified_body(INPUT_FILE.read(file)))
            changes = {key: SavedChange(*each) for key, each in fields.pop("changes").items()}
            saved = cls(changes=changes, **fields)
            saved._validate()
        except (BadPlan, LimitError) as error:
            raise BadPlan(f"{path}: {error}") from None
        except ValueError, TypeError, KeyError, AttributeError, RecursionError:
            raise BadPlan(f"{path}: the plan is malformed; plan again") from None
        return saved

    def _validate(self) -> None:
        """Raise one of the errors that ``read`` translates unless every field has its type and range."""
        changes = self.changes.values()
        lists = (self.excluded, self.unmatched, self.marks, self.empty_inputs)
        texts = [self.cluster, self.prefix, self.salt, *chain(*lists)]
        texts += [each.digest for each in changes]
        for mapping in (self.equal, self.skipped, self.gaps, self.ttls):
            texts += mapping.values()
        numbers = [self.index, *(n for each in changes for n in (each.modify_index, each.flags))]
        for key, change in self.changes.items():
            change.new_pair(key.encode().decode())
        if not (
            all(isinstance(text, str) for text in texts)
            and all(type(number) is int and 0 <= number < 2**64 for number in numbers)
            and all(isinstance(names, list) for names in lists)
            and all(isinstance(flag, bool) for flag in (self.prune, self.is_filtered))
            and all(
                key.startswith(self.prefix)
                for key in (*self.changes, *self.equal, *filter(None, self.marks))
            )
        ):
            raise ValueError("a field has the wrong type or range")

    def write(self, path: str | os.PathLike[str]) -> None:
        """Atomically write a file that only its owner can read. It may replace only another plan."""
        target, body = Path(path), self._body()
        if exists(target) and _start_of(target) not in (_MAGIC, b""):
            raise BadPlan(f"{path} exists and is not a plan; choose another name")
        header = f"1 sha256={sha256(body).hexdigest()}\n".encode()
        descriptor, temporary = tempfile.mkstemp(dir=target.parent, prefix=".plan-")
        try:
            with open(descriptor, "wb") as file:
                file.write(_MAGIC + header + body)
            os.replace(temporary, target)
        finally:
            Path(temporary).unlink(missing_ok=True)

    @property
    def id(self) -> str:
        """The start of the checksum, which ties a file to the text that was reviewed."""
        return sha256(self._body()).hexdigest()[:16]

    def _body(self) -> bytes:
        # A file of 0.10.0 lacks these fields, and must keep its ID.
        later = ("unmatched", "is_filtered", "marks", "ttls", "empty_inputs")
        fields = {name: value for name, value in asdict(self).items() if value or name not in later}
        return json.dumps(fields, separators=(",", ":")).encode() + b"\n"

    @cached_property
    def exclusions(self) -> Exclusions:
        """The keys and folders that the plan leaves alone."""
        return Exclusions(self.prefix, self.excluded, self.unmatched)

    def new_pair(self, key: str) -> KVPair | None:
        """Return the planned state of a key in ``changes``."""
        return self.changes[key].new_pair(key, self.ttls.get(key, ""))

    def is_in_place(self, key: str, pair: KVPair | None) -> bool:
        """Whether the plan changes a key, and ``pair`` is the planned state."""
        return key in self.changes and digest_of(self.new_pair(key)) == digest_of(pair)

    def stale_keys(self, present: Mapping[str, KVPair]) -> list[str]:
        """Return the keys whose state contradicts what the reviewer was shown.

        - A key that the plan changes must not have been written since. Comparing values is not enough,
          because a repeated job would then overwrite a revert of this very plan.
        - A key that was shown as unchanged must still have its value.
        - Pruning promises that no other key remains, so none may have been added. See ``hidden_keys``.

        The last two rules ignore locks, because a new plan would skip those.
        """
        stale = [
            key
            for key, (index, digest, _, _) in self.changes.items()
            if digest_of(pair := present.get(key)) != digest
            or (pair is not None and pair.modify_index != index)
        ]
        others = [
            key for key, digest in self.equal.items() if digest_of(present.get(key)) != digest
        ]
        if self.prune:
            others += set(filter(self.is_unplanned, present)).difference(self.hidden_keys(present))
        stale += [key for key in others if not lock_reason(Difference(key, present.get(key), None))]
        return sorted(stale)

    def hidden_keys(self, present: Mapping[str, KVPair]) -> list[str]:
        """Return the keys that existed when the plan was made, but that its token could not see."""
        older = (key for key, pair in present.items() if pair.create_index <= self.index)
        return list(filter(self.is_unplanned, older)) if self.is_filtered else []

    def is_unplanned(self, key: str) -> bool:
        """Whether pruning promises that a key does not exist, although the plan has not seen it."""
        is_known = key in self.changes or key in self.equal or key in self.skipped
        # Under a gap, the source may have had the key without the plan knowing.
        return not (is_known or key.startswith(tuple(self.gaps)) or self.exclusions.covers(key))


def _verified_body(content: bytes) -> bytes:
    header = _HEADER.match(content)
    if not content or not content.startswith(_MAGIC[: len(content)]):
        raise BadPlan("this is not a plan" if content else "the file is empty, so it is not a plan")
    if b"\r\n" in content:
        raise BadPlan(
            "the plan's line endings were converted to CRLF; transfer it as a binary file"
        )
    # A CI variable or a shell's $(…) drops the final newline.
    body = content[header.end() :].rstrip(b"\n") + b"\n" if header else b""
    if header and sha256(body).hexdigest() == header[1].decode():
        return body
    if not content.endswith(b"\n") or body == b"\n":
        raise BadPlan("the plan is truncated; copy it again")
    if header is None:
        raise BadPlan("the plan was edited, or saved by a newer version of kvnode; plan again")
    raise BadPlan("the plan was edited after it was saved; change its input, and plan again")


def remove_plan(path: Path) -> None:
    """Remove a file if it is a plan, or raise ``OSError``."""
    if _start_of(path) == _MAGIC:
        path.unlink(missing_ok=True)


def _start_of(path: Path) -> bytes | None:
    if not is_file(path):
        return None
    with path.open("rb") as file:
        return file.read(len(_MAGIC))
