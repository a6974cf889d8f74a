"""The record of the last applies in the header of an archive."""

from kvnode.errors import BadArchive, CorruptLog
from kvnode.server.api.backup.archive.state import Fields, extra, list_field
from kvnode.server.core.store.commands.applied import (
    BYTES_MAX,
    FOLDER_BYTES_MAX,
    FOLDERS_MAX,
    canonical_row,
    read_rows,
    row_size,
)
from kvnode.server.core.store.encoding.records import APPLIED
from kvnode.server.core.store.engine import Row
from kvnode.server.core.store.view import View


def applied_fields(view: View) -> Fields:
    """Return the fields for kvnode's part of the header. There are none before the first apply."""
    folders = [[raw[1:], record] for raw, record in read_rows(view).items()]
    return {b"Applied": folders} if folders else {}


def archived_applies(header: Fields) -> tuple[Row, ...]:
    """Return the rows of a header in order, or raise ``BadArchive``."""
    folders = list_field(extra(header), b"Applied")
    try:
        sizes = [row_size(APPLIED + prefix, record) for prefix, record in folders]
        if (
            len(sizes) > FOLDERS_MAX
            or sum(sizes) > BYTES_MAX
            or max([0, *sizes]) > FOLDER_BYTES_MAX
        ):
            raise BadArchive("the archive's record of applies is too large")
        rows = dict(canonical_row(APPLIED + prefix, record) for prefix, record in folders)
    except (TypeError, ValueError, CorruptLog) as error:
        raise BadArchive("the archive's record of applies is not readable") from error
    return tuple(sorted(rows.items()))
