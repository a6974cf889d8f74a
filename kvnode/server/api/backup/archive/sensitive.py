"""The sensitive marks in the header of an archive."""

from kvnode.common.sensitive import Marks
from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive.state import Fields, extra, list_field
from kvnode.server.core.store.commands.sensitive import mark_name
from kvnode.server.core.store.encoding.records import SENSITIVE
from kvnode.server.core.store.view import View


def mark_fields(view: View) -> Fields:
    """Return the fields for kvnode's part of the header. There are none without marks."""
    names = [raw[1:] for raw, _ in view.rows(SENSITIVE)]
    return {b"Sensitive": names} if names else {}


def archived_marks(header: Fields) -> Marks:
    """Return the marks of a header, or raise ``BadArchive``."""
    names = list_field(extra(header), b"Sensitive")
    if not all(name and isinstance(name, bytes) for name in names):
        raise BadArchive("a sensitive mark of the archive is not readable")
    return Marks(frozenset(map(mark_name, names)))
