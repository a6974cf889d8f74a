"""Limits on the size of client input, declared in one place.

Each limit is checked before the work that it protects: before parsing, and before an entry is proposed.
Nothing is checked when an entry is applied, so stored data and logged entries are not affected by a limit
that was added later. Limits that an operator can configure are settings (``config.settings``), and
limits on messages between nodes are in ``kvnode.server.core.wire_limits``.

To add a limit:

1. Declare it in the section of its area: ``LINKS: Final = Limit("ACLs", "the number of links", 1024)``.
   Limit a total instead of its parts, and choose a value above what real clients send.
2. Call ``LINKS.check(len(links))``, or ``NAME.check_text(name)`` for a size in bytes. Both raise
   ``LimitError``, which is a ``ValueError``.
3. Run ``python -m kvnode.common.limits`` and paste the table into ``docs/reference/limits.md``. A test
compares the two.

This module imports nothing from kvnode, so every layer can use it.
"""

import sys
from typing import IO, Final, NamedTuple

KIB: Final = 1024
MIB: Final = 1024 * KIB


class LimitError(ValueError):
    """Input exceeds a limit. The message states the actual size and the limit."""


class Limit(NamedTuple):
    """The maximum of one size or count."""

    area: str
    """Groups the limits in the manual."""
    subject: str
    """A singular noun phrase that starts the error message, such as "the number of tags"."""
    maximum: int
    unit: str = ""
    """A plural noun such as ``"bytes"`` or ``"characters"``, or empty for a count."""

    def check(self, actual: int) -> None:
        """Raise ``LimitError`` if ``actual`` exceeds the maximum."""
        if actual > self.maximum:
            shown = f"{actual} {self.unit}".rstrip()
            raise LimitError(f"{self.subject} is {shown}; the limit is {self.shown()}")

    def check_text(self, text: str) -> None:
        """Raise ``LimitError`` if the UTF-8 encoding of ``text`` is longer than the maximum."""
        self.check(text_bytes(text))

    def read(self, file: IO[bytes]) -> bytes:
        """Read a file or a pipe to its end, but raise ``LimitError`` as soon as it exceeds the maximum."""
        content = file.read(self.maximum + 1)
        self.check_partial(len(content))
        return content

    def check_partial(self, so_far: int) -> None:
        """Like ``check``, for a count that stops at the limit, so that the actual size is unknown."""
        if so_far > self.maximum:
            raise LimitError(f"{self.subject} exceeds the limit of {self.shown()}")

    def shown(self) -> str:
        """Return the maximum with its unit, such as ``64 KiB``."""
        if self.unit == "bytes":
            for name, factor in (("MiB", MIB), ("KiB", KIB)):
                if self.maximum % factor == 0:
                    return f"{self.maximum // factor} {name}"
        return f"{self.maximum} {self.unit}".rstrip()


def text_bytes(text: str) -> int:
    """Return the length of a string in UTF-8. A lone surrogate counts as three bytes."""
    return len(text) if text.isascii() else len(text.encode("utf-8", "surrogatepass"))


# -- JSON request bodies --------------------------------------------------------------------------

JSON_DEPTH: Final = Limit("JSON bodies", "the nesting depth of a body", 32)
JSON_VALUES: Final = Limit("JSON bodies", "the number of values in a body", 65_536)
UNKNOWN_FIELDS: Final = Limit(
    "JSON bodies", "the number of different unknown fields in a registration or transaction", 64
)

# -- Batches --------------------------------------------------------------------------------------

BATCH_KEYS: Final = Limit("batches", "the number of keys in a batch", 5000)
BATCH_BODY: Final = Limit("batches", "the body of a batch", 4 * MIB, "bytes")
APPLIED_KEYS: Final = Limit("batches", "the number of keys that an apply records", 10_000)

# -- Catalog --------------------------------------------------------------------------------------

# Names are storage keys, and each check repeats those of its owner. Other fields only count toward the total.
NAME: Final = Limit("catalog", "the name or ID of a node or service", 4 * KIB, "bytes")
CATALOG_RECORD: Final = Limit(
    "catalog", "the total size of one node, service or check", 128 * KIB, "bytes"
)
# An encoded entry has at least 15 bytes, so this only rejects an oversized record before it is parsed.
MAP_ENTRIES: Final = Limit(
    "catalog",
    "the number of metadata pairs, tagged addresses or headers",
    CATALOG_RECORD.maximum // 15,
)

# -- Health checks --------------------------------------------------------------------------------

# Larger than NAME, because the default name and ID of a check contain those of its service.
CHECK_NAME: Final = Limit("checks", "the name or ID of a check", 8 * KIB, "bytes")
REQUEST_CHECKS: Final = Limit("checks", "the number of checks in one registration", 256)
SERVICE_CHECKS: Final = Limit("checks", "the number of checks of one service instance", 256)
NODE_CHECKS: Final = Limit("checks", "the number of node-level checks of one node", 1024)
COPIED_TAGS: Final = Limit("checks", "the number of tags times the number of checks", 32_768)
COPIED_TAGS_SIZE: Final = Limit(
    "checks", "the size of the service name and tags times the number of checks", 512 * KIB, "bytes"
)
CHECKS_SIZE: Final = Limit(
    "checks", "the total size of the checks of one service instance or node", MIB, "bytes"
)
WRITTEN_CHECKS_SIZE: Final = Limit(
    "checks", "the total size of the checks that one request writes", 4 * MIB, "bytes"
)
AFFECTED_CHECKS: Final = Limit(
    "checks", "the number of stored checks of the services and nodes in one request", 16_384
)

# -- Sessions -------------------------------------------------------------------------------------

QUEUED_VALUE: Final = Limit("sessions", "the value of an acquire with ?queue", KIB, "bytes")
"""Waiting requests keep their bodies, in the memory that other writes need."""
SESSION_NAME: Final = Limit("sessions", "the name of a session", 8 * KIB, "bytes")
SESSION_CHECKS: Final = Limit("sessions", "the number of checks of a session", 256)
SESSION_CHECKS_SIZE: Final = Limit(
    "sessions", "the total size of the check IDs of a session", 32 * KIB, "bytes"
)

# -- Prepared queries -----------------------------------------------------------------------------

QUERY_NAME: Final = Limit("prepared queries", "the name of a query", 255, "characters")
QUERY_SIZE: Final = Limit("prepared queries", "the size of a query as JSON", 32 * KIB, "bytes")
QUERY_LIST: Final = Limit(
    "prepared queries", "the number of items in a list or map of a query", 256
)
TEMPLATE_VARIABLES: Final = Limit("prepared queries", "the number of variables in a template", 256)
TEMPLATE_OUTPUT: Final = Limit(
    "prepared queries", "the total size of the values that a template inserts", 64 * KIB, "bytes"
)

# -- Filters and regular expressions --------------------------------------------------------------

FILTER_LENGTH: Final = Limit("filters", "the length of a filter", 4096, "characters")
FILTER_DEPTH: Final = Limit("filters", "the nesting depth of a filter", 32)
# The limits below apply to all regular expressions of one filter, event or prepared query together.
REGEX_LENGTH: Final = Limit(
    "regular expressions", "the total length of the regular expressions", 4096, "characters"
)
REGEX_UNICODE_CLASSES: Final = Limit(
    "regular expressions", "the number of Unicode classes such as \\pL", 16
)
REGEX_PROGRAM: Final = Limit(
    "regular expressions", "the compiled size of the regular expressions", 5000, "instructions"
)
REGEX_GROUPS: Final = Limit(
    "regular expressions", "the number of capturing groups in one regular expression", 64
)
# A step is one instruction of a regular expression on one byte of text: about 10 ns in the worst case.
MATCH_COST: Final = Limit(
    "regular expressions", "the cost of matching one item", 5_000_000, "steps"
)

# -- ACLs and logins ------------------------------------------------------------------------------

HIDDEN_RANGES: Final = Limit(
    "ACLs",
    "the number of key ranges hidden from the get-tree operations of a writing transaction",
    4096,
)
POLICY_RULES: Final = Limit("ACLs", "the rule text of a policy", 512 * KIB, "bytes")
TEMPLATE_RULES: Final = Limit("ACLs", "the rule text of a template", 16 * KIB, "bytes")
TEMPLATES: Final = Limit("ACLs", "the number of templates", 256)
TOKEN_RULES: Final = Limit("ACLs", "the size of a token's policies and roles", 512 * KIB, "bytes")
ACL_DESCRIPTION: Final = Limit("ACLs", "a description or display name", 16 * KIB, "bytes")
ACL_LINKS: Final = Limit("ACLs", "the number of links or identities of one kind", 1024)
ACL_NAME: Final = Limit("ACLs", "the name of an identity or datacenter", 256, "bytes")
TOKEN_NAME: Final = Limit("ACLs", "the name of a token, or its format", KIB, "bytes")
AGENT_TOKEN: Final = Limit("ACLs", "the secret of an agent token", 1024, "bytes")
ACL_DATACENTERS: Final = Limit("ACLs", "the number of datacenters in a list", 256)
IDENTITY_DATACENTERS: Final = Limit("ACLs", "the number of datacenters in all identities", 4096)
BINDING_RULES: Final = Limit("logins", "the number of binding rules of an auth method", 1024)
BIND_NAME: Final = Limit("logins", "a bind name or bind variable", KIB, "bytes")
BIND_PATTERN: Final = Limit("logins", "the pattern of a binding rule", KIB, "bytes")
TOKEN_CLAIMS: Final = Limit("logins", "the claims that a person's token records", 16 * KIB, "bytes")
SELECTOR: Final = Limit("logins", "the selector of a binding rule", 4 * KIB, "bytes")
AUTH_CONFIG_ITEMS: Final = Limit("logins", "the number of claim mappings or audiences", 256)
AUTH_CONFIG_STRING: Final = Limit("logins", "a string in an auth method", 16 * KIB, "bytes")
AUTH_CONFIG_CA: Final = Limit("logins", "the CA bundle of an auth method", 256 * KIB, "bytes")
JWT_KEYS: Final = Limit("logins", "the number of keys to try on one JWT", 64)
JWKS_KEYS: Final = Limit("logins", "the number of keys in a JWKS", 4096)
PROVIDER_RESPONSE: Final = Limit("logins", "the response of an identity provider", MIB, "bytes")
LOGIN_BODY: Final = Limit("logins", "the body of a login or bootstrap request", 128 * KIB, "bytes")
BEARER_TOKEN: Final = Limit("logins", "the bearer token of a login", 64 * KIB, "bytes")
LOGIN_META: Final = Limit("logins", "the Meta of a login, as JSON", 8 * KIB, "bytes")
OIDC_META: Final = Limit("logins", "the Meta of an OIDC login, as JSON", 512, "bytes")
OIDC_PARAMETER: Final = Limit("logins", "a redirect, state, code or client nonce", 8 * KIB, "bytes")
OIDC_SUBJECT: Final = Limit("logins", "the subject of an ID token", 255, "bytes")

# -- Snapshot archives ----------------------------------------------------------------------------

ARCHIVE_RECORD: Final = Limit("archives", "the size of one record", 64 * MIB, "bytes")
ARCHIVE_RECORD_VALUES: Final = Limit("archives", "the number of values in one record", 2_000_000)
ARCHIVE_INDEX: Final = Limit("archives", "the highest index", 1 << 62)
RESTORE_INDEX_BUMP: Final = Limit("archives", "the bump-index of a restore", 1 << 40)

# -- Imported files -------------------------------------------------------------------------------

INPUT_FILE: Final = Limit(
    "files", "the size of a command's input file or directory", 256 * MIB, "bytes"
)
DOCUMENT: Final = Limit("files", "the size of a configuration file", 16 * MIB, "bytes")
DOCUMENT_NODES: Final = Limit(
    "files", "the number of names and values in a YAML or TOML file", 500_000
)
DOCUMENT_KEYS: Final = Limit("files", "the number of keys in a YAML, TOML or JSON file", 100_000)
IMPORT_KEY: Final = Limit("files", "the length of an imported key", 64 * KIB, "characters")
IMPORT_KEYS: Final = Limit("files", "the total length of imported keys", 64 * MIB, "characters")
YAML_ALIAS_TEXT: Final = Limit("files", "the text that YAML aliases repeat", 64 * MIB, "characters")
YAML_ALIAS_VALUES: Final = Limit(
    "files", "the number of values that YAML aliases repeat", 1_000_000
)
EXPANDED_VARIABLES: Final = Limit(
    "files", "the text that variables in a .env file expand to", 64 * MIB, "characters"
)
LINKED_DATA: Final = Limit("files", "the data that links in a folder repeat", 64 * MIB, "bytes")
TOML_KEY_PARTS: Final = Limit("files", "the number of parts of a dotted TOML key", 128)
CONFIG_KEY: Final = Limit("files", "the length of a key in a configuration file", KIB, "characters")

# -- The table in the manual ----------------------------------------------------------------------


def all_limits() -> list[Limit]:
    """Return the limits of this module in the order of their declaration."""
    return [value for value in globals().values() if isinstance(value, Limit)]


def as_markdown() -> str:
    """Return the table of limits for ``docs/reference/limits.md``."""
    rows, area = ["| Area | Input | Limit |", "|---|---|---:|"], ""
    for limit in all_limits():
        subject = limit.subject.removeprefix("the ").removeprefix("number of ")
        rows.append(f"| {'' if limit.area == area else limit.area} | {subject} | {limit.shown()} |")
        area = limit.area
    return "\n".join(rows)


if __name__ == "__main__":
    sys.stdout.write(as_markdown() + "\n")
