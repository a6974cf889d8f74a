"""Reconciles a cluster's ACL objects with a document, for ``kvnode acl apply``.

ACL objects have no labels, so the owner is recorded at the end of the description: ``[managed by NAME]``.
A token's mark includes the start of its accessor ID, because a clone inherits the description but must not
inherit the owner. Quotas have no description, so they have no owner and are never pruned.
"""

import asyncio
import re
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain, groupby, islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvnode.cli.acl.file import KINDS, AclFile
from kvnode.cli.acl.login_advice import warn_about_binding, warn_about_provider
from kvnode.cli.acl.objects import (
    asking_before_lockout,
    id_of,
    replacing,
    rules_problem,
    stop_if_doubtful,
)
from kvnode.cli.acl.restored import Objects, read_origin
from kvnode.cli.acl.text import Item
from kvnode.cli.cluster.quotas import FIELDS, Limits, limits_by_prefix, list_quotas, write_quota
from kvnode.cli.concurrency import CONCURRENCY
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import print_message
from kvnode.client import KvnodeClient
from kvnode.client.acl import AclKind
from kvnode.common.net.error_texts import unusable_token
from kvnode.errors import BadRequest, PermissionDenied
from kvnode.server.core.acl.builtin import ANONYMOUS_ID, HIDDEN

if TYPE_CHECKING:
    from kvnode.cli.acl.dry_run import DryRun

is_owner_name: Final = re.compile(r"[A-Za-z0-9._/:-]{1,128}").fullmatch
_MARK: Final = re.compile(r" ?\[managed by ([^],]+)(?:, token (\w{8}))?]\Z")
_NO_OWNER: Final = "acl apply"
"""Marks a token that is matched by its description, so that an unrelated token is never updated."""
_LINKED_KINDS: Final[tuple[AclKind, ...]] = ("policy", "templated-policy", "role", "auth-method")
_BATCHED_KINDS: Final = ("policy", "role", "token")
"""The kinds whose concurrent creations share a log entry. Those of other kinds would conflict."""
_RESTRICTIONS: Final = ("BindPattern", "Selector")
_TEXT_FIELDS: Final = {
    name.lower(): name
    for name in ("Name", "Description", "AccessorID", "SecretID", "AuthMethod", "BindType",
                 "BindName", "BindPattern", "Selector", "TemplateName", "Template", "Rules")
}  # fmt: skip
"""The fields that this module reads, by their lower-case names: the API ignores their case."""


class ObjectChange(NamedTuple):
    """The result for one object."""

    kind: str
    name: str
    action: str
    """``created``, ``updated``, ``unchanged``, ``deleted``, or ``kept`` for a restored object."""
    secret: str = ""
    """The secret of a new token, if the server generated it."""
    fields: tuple[str, ...] = ()
    """In a dry run, the fields that an update would change."""

    def describe(self, *, dry_run: bool = False) -> str:
        """Return the line that reports the change."""
        action = (
            f"would be {self.action}" if dry_run and self.action != "unchanged" else self.action
        )
        fields = f" ({', '.join(self.fields)})" if self.fields else ""
        return f"{self.kind} {self.name}: {action}{fields}"


class _Step(NamedTuple):
    kind: AclKind
    wanted: Item
    existing: Item | None


class Reconciler:
    """Applies one document. An empty ``owner`` leaves the objects unmarked."""

    def __init__(
        self,
        cluster: ClusterAccess,
        kv: KvnodeClient,
        owner: str,
        *,
        yes: bool = False,
        force: bool = False,
    ) -> None:
        self._cluster, self._kv, self._owner = cluster, kv, owner
        self._force = force
        self._asking = partial(asking_before_lockout, yes=yes)

    async def apply(
        self, file: AclFile, *, prune: bool, dry_run: bool, keep_restored: bool = False
    ) -> AsyncIterator[ObjectChange]:
        """Write the file's objects, then delete obsolete ones. A failed write prevents all deletions.

        A dry run yields the same changes, but sends only reads.

        Raises:
            BadRequest: The file is ambiguous, or an object has another owner. Nothing was changed.
        """
        document = file.objects
        origin = await read_origin(self._kv) if keep_restored else None
        if origin:
            document = {
                name: [origin.labeled(_normalized(item)) for item in items]
                for name, items in document.items()
            }
        listed = {
            kind: await self._kv.acl_list(kind)
            for name, kind in KINDS.items()
            if prune
            or document.get(name)
            or (kind == "binding-rule" and document.get("AuthMethods"))
        }
        index = self._index(listed)
        steps = [
            _Step(kind, item, await self._find(kind, item, index))
            for name, kind in KINDS.items()
            for item in map(_normalized, document.get(name, ()))
        ]
        self._validate(steps)
        obsolete = list(self._obsolete(steps, listed, prune=prune))
        kept: Objects = []
        if origin:
            obsolete, kept = origin.split(
                obsolete,
                chain.from_iterable(listed.values()),
                lambda item: _owner_of(item) == self._owner,
                has_tokens=bool(document.get("Tokens")),
            )
        self._protect_foreign_rules(obsolete, listed.get("binding-rule", ()))
        _protect_linked_templates(steps, obsolete, listed)
        if self._cluster.token and any(kind == "token" for kind, _ in obsolete):
            caller = (await self._kv.acl_self())["AccessorID"]
            if any(id_of(kind, item) == caller for kind, item in obsolete):
                raise BadRequest(
                    "--prune would delete the token that runs this command; use another token"
                )
        problems = list(self._wider_rules(steps, obsolete, listed.get("binding-rule", ())))
        for kind, wanted, existing in steps:
            if kind in ("policy", "templated-policy") and rules_problem(kind, wanted):
                former = existing and await self._in_full(kind, existing)
                problems += rules_problem(kind, wanted, former)
        stop_if_doubtful(problems, force=self._force, dry_run=dry_run)
        async for change in self._apply_quotas(file.quotas, dry_run=dry_run):
            yield change
        async for change in (self._predict if dry_run else self._write_changed)(steps, listed):
            yield change
        for kind, item in obsolete:
            if not dry_run:
                await self._asking(partial(self._kv.acl_delete, kind, id_of(kind, item)))
            yield ObjectChange(kind.replace("-", " "), _name(kind, item), "deleted")
        for kind, item in kept:
            yield ObjectChange(kind.replace("-", " "), _name(kind, item), "kept")
        await self._warn_about_logins(steps)

    def _wider_rules(
        self, steps: list[_Step], obsolete: list[tuple[AclKind, Item]], rules: tuple[Item, ...]
    ) -> Iterator[str]:
        """Describe the remaining rules that give the binding of one of the file's rules to more logins.

        A new pattern or selector makes a new rule, so restricting a rule can leave its former version.
        If the file adds no such rule, that version only causes a warning.
        """
        added = [item for kind, item, existing in steps if kind == "binding-rule" and not existing]
        wanted: dict[tuple[str, ...], list[Item]] = {}
        for kind, item, _ in steps:
            if kind == "binding-rule":
                wanted.setdefault(_binding(item), []).append(item)
        deleted = {item["ID"] for kind, item in obsolete if kind == "binding-rule"}
        for rule in rules:
            alike = wanted.get(_binding(rule), [])
            if self._is_foreign(rule) and rule.get("Selector"):  # its owner may select other logins
                alike = [
                    each for each in alike if each.get("Selector") in (None, "", rule["Selector"])
                ]
            if (
                alike
                and rule["ID"] not in deleted
                and not any(_covers(each, rule) for each in alike)
            ):
                problem = (
                    f"binding rule {rule['BindName']}: a rule that is not in the file stays in "
                    "force, and may admit logins that the file excludes; remove it with "
                    f"kvnode acl binding-rule delete --id {rule['ID']}"
                )
                if any(each in added for each in alike):
                    yield problem
                else:
                    print_message(f"warning: {problem}")

    async def _warn_about_logins(self, steps: list[_Step]) -> None:
        """Check the logins last, so that a slow provider cannot delay or prevent a change."""
        for kind, wanted, existing in steps:
            if kind == "binding-rule":
                warn_about_binding(wanted)
            elif kind == "auth-method":  # an update may omit the type
                await warn_about_provider(self._kv, (existing or {}) | wanted)

    async def _apply_quotas(
        self, wanted: Mapping[str, Limits], *, dry_run: bool
    ) -> AsyncIterator[ObjectChange]:
        """Set the quotas. They come first, so that they limit the permissions that the file grants."""
        existing = limits_by_prefix(await list_quotas(self._kv)) if wanted else {}
        for prefix, limits in wanted.items():
            former = existing.get(prefix, {})
            fields = [
                field for name, field in FIELDS.items() if former.get(name) != limits.get(name)
            ]
            if fields and not dry_run:
                await write_quota(self._kv, prefix, limits)
            action = "created" if not former else "updated" if fields else "unchanged"
            yield ObjectChange(
                "quota", prefix or '""', action, fields=tuple(fields) if dry_run and former else ()
            )

    async def _dry_run(
        self, listed: Mapping[AclKind, tuple[Item, ...]], *, trusts_hidden: bool
    ) -> DryRun:
        from kvnode.cli.acl.dry_run import DryRun  # imports the server's validation, which is slow

        linked = {
            kind: listed[kind] if kind in listed else await self._kv.acl_list(kind)
            for kind in _LINKED_KINDS
        }
        methods = [await self._in_full("auth-method", each) for each in linked["auth-method"]]
        return DryRun(linked, methods, trusts_hidden=trusts_hidden)

    async def _in_full(self, kind: AclKind, item: Item) -> Item:
        """Return a listed object with the fields that lists omit."""
        is_abridged = kind in ("policy", "auth-method")
        return (is_abridged and await self._kv.acl_get(kind, id_of(kind, item))) or item

    async def _changed_fields(self, dry_run: DryRun, step: _Step) -> tuple[str, ...]:
        """Return the fields that a step would change. Raises ``ValueError`` if it would be rejected."""
        kind, _, existing = step
        existing = existing and await self._in_full(kind, existing)
        return dry_run.write(kind, self._marked(step), existing)

    async def _predict(
        self, steps: list[_Step], listed: Mapping[AclKind, tuple[Item, ...]]
    ) -> AsyncIterator[ObjectChange]:
        """Yield the change that ``_write_changed`` would make for each step."""
        dry_run = await self._dry_run(listed, trusts_hidden=True)
        for step in steps:
            kind, wanted, existing = step
            word, name = kind.replace("-", " "), _name(kind, wanted)
            try:
                fields = await self._changed_fields(dry_run, step)
            except ValueError as error:
                raise BadRequest(f"{word} {name} would be rejected: {error}") from error
            action = "created" if existing is None else "updated" if fields else "unchanged"
            yield ObjectChange(word, name, action, fields=fields)

    async def _write_changed(
        self, steps: list[_Step], listed: Mapping[AclKind, tuple[Item, ...]]
    ) -> AsyncIterator[ObjectChange]:
        """Write the objects, except those that certainly would not change.

        The server judges an object that the prediction rejects, such as one that links a new policy.
        """
        has_existing = any(step.existing for step in steps)
        dry_run = await self._dry_run(listed, trusts_hidden=False) if has_existing else None
        tokens = listed.get("token", ())
        # An update stores a secret of which the server has only the hash.
        hashed_only = {each["AccessorID"] for each in tokens if each.get("SecretID") == HIDDEN}
        seen: set[tuple[AclKind, str]] = set()  # the list is outdated for a repeated object
        for group in _groups(steps):
            kind, wanted, existing = step = group[0]
            if existing is None:
                async for change in self._create_all(group):
                    yield change
                continue
            is_same = False
            if dry_run is not None:
                object_id = id_of(kind, existing)
                adds_secret = wanted.get("SecretID") and object_id in hashed_only
                if not adds_secret and (kind, object_id) not in seen:
                    with suppress(ValueError):
                        is_same = not await self._changed_fields(dry_run, step)
                seen.add((kind, object_id))
            if is_same:
                yield ObjectChange(kind.replace("-", " "), _name(kind, wanted), "unchanged")
            else:
                yield await self._update(step, existing)

    def _index(self, listed: Mapping[AclKind, tuple[Item, ...]]) -> dict[tuple[str, ...], Item]:
        """Index the objects by each key that ``_find`` uses. The newest token with a description wins."""
        index: dict[tuple[str, ...], Item] = {}
        for kind, items in listed.items():
            if kind != "token":
                index.update(((kind, *_key(kind, item)), item) for item in reversed(items))
        for token in sorted(listed.get("token", ()), key=lambda each: each["CreateIndex"]):
            index["accessor", token["AccessorID"]] = token
            if not token.get(
                "Person"
            ):  # such a token has a generated secret, which is never listed
                index["secret", token.get("SecretID") or HIDDEN] = token
            if _owner_of(token) in (self._owner or _NO_OWNER, _NO_OWNER):
                index["description", _description(token)] = token
        return index

    async def _find(
        self, kind: AclKind, item: Item, index: Mapping[tuple[str, ...], Item]
    ) -> Item | None:
        """Return the existing object that ``item`` describes, or None."""
        if kind != "token":
            return index.get((kind, *_key(kind, item)))
        if secret := item.get("SecretID"):
            found = None if secret == HIDDEN else index.get(("secret", secret))
            if found or ("secret", HIDDEN) not in index:
                return found
            async with replace(self._cluster, token=secret).client(patient=False) as kv:
                try:
                    return await kv.acl_self()
                except PermissionDenied as denied:
                    accessor = unusable_token(str(denied))
                    return index.get(("accessor", accessor)) if accessor else None
        if item.get("AccessorID"):
            return index.get(("accessor", item["AccessorID"]))
        return index.get(("description", _description(item)))

    def _validate(self, steps: list[_Step]) -> None:
        tokens = [wanted for kind, wanted, _ in steps if kind == "token"]
        described = [token for token in tokens if _is_matched_by_description(token)]
        # With an owner, all tokens are marked, so a description could match any of them.
        counts = Counter(map(_description, tokens if self._owner else described))
        if any(counts[_description(token)] > 1 for token in described):
            raise BadRequest("tokens without a SecretID or AccessorID need distinct descriptions")
        for kind, wanted, existing in steps:
            if kind == "templated-policy" and not wanted.get("TemplateName"):
                raise BadRequest("a template needs the fields TemplateName and Template")
            if self._owner and existing and self._is_foreign(existing):
                raise BadRequest(
                    f"{kind} {_name(kind, wanted)} is managed by {_owner_of(existing)}; remove it from "
                    "one of the two files, or apply this file once without --owner to release it"
                )

    def _is_foreign(self, item: Item) -> bool:
        """Whether an object is marked with another owner."""
        return _owner_of(item) not in ("", _NO_OWNER, self._owner)

    def _protect_foreign_rules(
        self, obsolete: list[tuple[AclKind, Item]], rules: tuple[Item, ...]
    ) -> None:
        """Reject the deletion of an auth method if the server would delete another owner's rules with it."""
        methods = {item["Name"].lower() for kind, item in obsolete if kind == "auth-method"}
        for rule in rules:
            if rule["AuthMethod"].lower() in methods and self._is_foreign(rule):
                raise BadRequest(
                    f"--prune would delete the auth method {rule['AuthMethod']} and its binding rule "
                    f"{rule['ID']}, which is managed by {_owner_of(rule)}; delete that rule first"
                )

    def _obsolete(
        self, steps: list[_Step], listed: Mapping[AclKind, tuple[Item, ...]], *, prune: bool
    ) -> Iterator[tuple[AclKind, Item]]:
        """Yield the objects to delete, in reverse dependency order."""
        retained = {(kind, id_of(kind, existing)) for kind, _, existing in steps if existing}
        retained.add(("token", ANONYMOUS_ID))  # it cannot be deleted
        methods = {_key(kind, wanted) for kind, wanted, _ in steps if kind == "auth-method"}
        for kind in reversed(list(listed)):
            for item in listed[kind]:
                is_replaced = (
                    kind == "binding-rule"
                    and (item["AuthMethod"].lower(),) in methods
                    and not self._is_foreign(item)
                )
                is_owned = prune and _owner_of(item) == self._owner
                if (is_replaced or is_owned) and (kind, id_of(kind, item)) not in retained:
                    yield kind, item

    async def _create_all(self, steps: list[_Step]) -> AsyncIterator[ObjectChange]:
        """Create objects concurrently. Each outcome is reported, in order, before an error is raised."""
        writes = [self._kv.acl_create(step.kind, self._marked(step)) for step in steps]
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        errors = []
        for (kind, wanted, _), outcome in zip(steps, outcomes, strict=True):
            word, name = kind.replace("-", " "), _name(kind, wanted)
            if isinstance(outcome, BaseException):
                errors.append(outcome)
                if len(steps) > 1:
                    print_message(f"{word} {name}: {outcome}")
            else:
                is_generated = kind == "token" and not wanted.get("SecretID")
                yield ObjectChange(
                    word, name, "created", outcome["SecretID"] if is_generated else ""
                )
        if errors:  # an unknown outcome takes precedence
            raise max(errors, key=lambda error: getattr(error, "took_effect", "") == "unknown")

    async def _update(self, step: _Step, existing: Item) -> ObjectChange:
        kind, wanted, _ = step
        fields, word, name = self._marked(step), kind.replace("-", " "), _name(kind, wanted)
        if kind == "auth-method":  # the list omits the configuration
            existing = await self._kv.acl_get(kind, existing["Name"]) or existing
        updated = await self._asking(
            partial(self._kv.acl_update, kind, id_of(kind, existing), replacing(existing, fields))
        )
        is_same = _content(updated) == _content(existing)
        return ObjectChange(word, name, "unchanged" if is_same else "updated")

    def _marked(self, step: _Step) -> Item:
        """Return the fields to write, with the owner in the description."""
        kind, fields, existing = step
        # The TTL was applied when the token was created.
        if existing and existing.get("ExpirationTime"):
            fields = {key: value for key, value in fields.items() if key.lower() != "expirationttl"}
        mark = self._owner
        if kind == "token" and (mark or _is_matched_by_description(fields)):
            accessor = (existing or fields).get("AccessorID") or str(uuid.uuid4())
            fields = fields | {"AccessorID": accessor}
            mark = f"{mark or _NO_OWNER}, token {accessor[:8]}"
        if not mark:
            return fields
        return fields | {"Description": f"{_description(fields)} [managed by {mark}]".lstrip()}


def _groups(steps: list[_Step]) -> Iterator[list[_Step]]:
    """Yield the steps in order, grouping the creations that can be sent together.

    An update is sent alone, because it may take away the permission for the following steps.
    """
    for (kind, is_new), alike in groupby(steps, lambda step: (step.kind, step.existing is None)):
        size = CONCURRENCY if is_new and kind in _BATCHED_KINDS else 1
        while group := list(islice(alike, size)):  # each call continues it
            yield group


def _protect_linked_templates(
    steps: list[_Step],
    obsolete: list[tuple[AclKind, Item]],
    listed: Mapping[AclKind, tuple[Item, ...]],
) -> None:
    """Reject the deletion of a template that a remaining object links, because its tokens would be denied.

    Tokens from logins do not count, because their clients can log in again.
    """
    templates = {item["TemplateName"] for kind, item in obsolete if kind == "templated-policy"}
    if not templates:
        return
    replaced = {(kind, id_of(kind, item)) for kind, _, item in steps if item}
    replaced |= {(kind, id_of(kind, item)) for kind, item in obsolete}
    remaining = [(kind, wanted) for kind, wanted, _ in steps] + [
        (kind, item)
        for kind, items in listed.items()
        for item in items
        if (kind, id_of(kind, item)) not in replaced
        and not (kind == "token" and item.get("AuthMethod"))
    ]
    for kind, item in remaining:
        if linked := templates.intersection(_linked_templates(item)):
            raise BadRequest(
                f"--prune would delete the template {min(linked)}, which the {kind.replace('-', ' ')} "
                f"{_name(kind, item)} uses; remove that link first"
            )


def _linked_templates(item: Item) -> list[str]:
    if item.get("BindType") == "templated-policy":
        return [item.get("BindName") or ""]
    links = _field(item, "templatedpolicies")
    return [str(_field(link, "templatename")) for link in links] if isinstance(links, list) else []


def _field(item: object, folded: str) -> Any:
    """Return a field of a JSON value by its lower-case name, or None."""
    fields = item.items() if isinstance(item, dict) else ()
    return next((value for name, value in fields if name.lower() == folded), None)


def _normalized(item: Item) -> Item:
    fields = {_TEXT_FIELDS.get(name.lower(), name): value for name, value in item.items()}
    for name in _TEXT_FIELDS.values():
        if not isinstance(fields.get(name) or "", str):
            raise BadRequest(f"{name} must be a string")
    return fields


def _is_matched_by_description(token: Item) -> bool:
    return not token.get("SecretID") and not token.get("AccessorID")


def _owner_of(item: Item) -> str:
    mark = _MARK.search(item.get("Description") or "")
    return mark[1] if mark and (mark[2] or "") == item.get("AccessorID", "")[:8] else ""


def _description(item: Item) -> str:
    """Return the description without the owner's mark."""
    return _MARK.sub("", item.get("Description") or "").lstrip()


def _key(kind: AclKind, item: Item) -> tuple[str, ...]:
    """Return the values that identify an object other than a token."""
    if kind == "templated-policy":
        return (item.get("TemplateName") or "",)
    if kind != "binding-rule":
        return ((item.get("Name") or "").lower(),)
    variables = item.get("BindVars")
    variable = variables.get("Name") or variables.get("name") if isinstance(variables, dict) else ""
    values = (
        *map(item.get, ("AuthMethod", "BindType", "BindName", "BindPattern", "Selector")),
        variable,
    )
    return tuple([str(value or "") for value in values])


def _binding(rule: Item) -> tuple[str, ...]:
    """Return the values that identify a binding rule, apart from its restrictions."""
    return _key("binding-rule", rule | dict.fromkeys(_RESTRICTIONS))


def _covers(rule: Item, other: Item) -> bool:
    """Whether a binding rule certainly matches every login that another one matches."""
    return all(rule.get(name) in (None, "", other.get(name)) for name in _RESTRICTIONS)


def _name(kind: AclKind, item: Item) -> str:
    if kind == "token":
        return _description(item) or item.get("AccessorID") or "without a description"
    return (
        item.get({"binding-rule": "BindName", "templated-policy": "TemplateName"}.get(kind, "Name"))
        or ""
    )


def _content(item: Item) -> object:
    return item.get("Hash") or {key: value for key, value in item.items() if key != "ModifyIndex"}
