"""Saves the templates that operators define, although Consul has no record for them.

A template travels in kvnode's field of a table index, which other readers ignore. For those readers, each
link to it is saved as a link to an ordinary policy with the expanded rules. So tokens keep their permissions
and their denies in Consul and in earlier releases. A restore into this release drops these policies, and
takes the original links from kvnode's field of the token or role.
"""

from collections.abc import Iterator
from typing import Final
from uuid import NAMESPACE_URL, uuid5

from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive.state import (
    ACL_POLICY,
    EXTRA,
    TABLE_INDEX,
    Fields,
    exact_text,
    extra,
    indexes,
    raw_bytes,
    text,
    write_record,
)
from kvnode.server.core.acl.lookup import find
from kvnode.server.core.acl.models import Grants, Template
from kvnode.server.core.acl.rules import parse_rules
from kvnode.server.core.acl.templates import (
    NAME,
    check_template_rules,
    is_built_in,
    is_identity_name,
)
from kvnode.server.core.store.view import View

_TABLE: Final = b"kvnode-acl-templates"
_LINKS: Final = (b"Policies", b"TemplatedPolicies")
_EXPANSION: Final = b"IsExpansion"


def template_record(template: Template) -> bytes:
    """Return the record of a template."""
    own = {
        b"Name": template.row_id,
        b"Description": template.description,
        b"Template": template.text,
    }
    fields = {b"Key": _TABLE, b"Value": template.modify_index, EXTRA: own, **indexes(template)}
    return write_record(TABLE_INDEX, fields)


def read_template(fields: Fields) -> Template | None:
    """Return the template in the record of a table index, or None.

    Raises:
        BadArchive: The template is invalid.
    """
    # An archive that Consul saves after such a restore has the index without kvnode's field.
    if raw_bytes(fields, b"Key") != _TABLE or not (own := extra(fields)):
        return None
    name = text(own, b"Name")
    template = Template(name, exact_text(own, b"Description"), exact_text(own, b"Template"))
    try:
        check_template_rules(parse_rules(template.text))
    except ValueError as error:
        raise BadArchive(f"the template {name[:60]!r} is invalid: {error}") from error
    return template


class Expansions:
    """Collects the expanded policies that the tokens and roles of an archive link."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._links: dict[tuple[str, ...], None] = {}

    def link(self, fields: Fields, grants: Grants) -> Fields:
        """Return the record of a token or role, with policies in place of operator-defined templates."""
        links = [link for link in grants.templates if not is_built_in(link[0])]
        if not links:
            return fields
        links = [link for link in links if self._template(link)]
        self._links.update(dict.fromkeys(links))
        built_in = [
            each for each in fields[b"TemplatedPolicies"] if is_built_in(each[b"TemplateName"])
        ]
        return fields | {
            b"Policies": [*(fields[b"Policies"] or ()), *map(_policy_link, links)] or None,
            b"TemplatedPolicies": built_in or None,
            EXTRA: fields.get(EXTRA, {}) | {name: fields[name] for name in _LINKS},
        }

    def policy_records(self) -> Iterator[bytes]:
        """Yield the record of each policy that ``link`` has referred to."""
        for link in self._links:
            template, (_, name, *datacenters) = self._template(link), link
            assert template is not None
            fields = {
                b"Description": f"expanded from the templated policy {template.row_id} for {name}",
                b"Rules": template.text.replace(NAME, name),
                b"Datacenters": datacenters or None,
                EXTRA: {_EXPANSION: True},
            }
            yield write_record(ACL_POLICY, _policy_link(link) | fields | indexes(template))

    def _template(self, link: tuple[str, ...]) -> Template | None:
        return find(self._view, Template, link[0]) if is_identity_name(link[1]) else None


def _policy_link(link: tuple[str, ...]) -> Fields:
    """Return the ID and the unique name of an expanded policy. A name has at most 128 characters."""
    policy_id = uuid5(NAMESPACE_URL, repr(link))
    return {b"ID": str(policy_id), b"Name": f"{link[0]}-{link[1]}"[:95] + f"-{policy_id.hex}"}


def is_expansion(policy: Fields) -> bool:
    """Whether the record of a policy only stands in for a template."""
    return extra(policy).get(_EXPANSION) is True


def without_expansions(fields: Fields) -> Fields:
    """Return an ACL record with the links that it had before ``Expansions.link``."""
    own = extra(fields)
    return fields | {name: own[name] for name in _LINKS if name in own}
