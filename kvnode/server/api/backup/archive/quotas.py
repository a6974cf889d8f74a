"""The quotas in the header of an archive. Their usage is not saved, because a restore counts it again."""

from kvnode.errors import BadArchive, BadRequest
from kvnode.server.api.backup.archive.state import Fields, extra, list_field
from kvnode.server.core.store.commands.base import check_command
from kvnode.server.core.store.commands.quota import SetQuota
from kvnode.server.core.store.quotas import QUOTAS_MAX, Quota, read_quotas
from kvnode.server.core.store.view import View


def quota_fields(view: View) -> Fields:
    """Return the fields for kvnode's part of the header. There are none without quotas."""
    quotas = [quota[:3] for quota in read_quotas(view)]
    return {b"Quotas": quotas} if quotas else {}


def archived_quotas(header: Fields, prefix_bytes_max: int) -> tuple[Quota, ...]:
    """Return the quotas of a header in prefix order, or raise ``BadArchive``."""
    quotas: dict[bytes, Quota] = {}
    for fields in list_field(extra(header), b"Quotas"):
        try:
            check_command(command := SetQuota(*fields))
        except (TypeError, BadRequest) as error:
            raise BadArchive("a quota of the archive is not readable") from error
        if len(quotas) >= QUOTAS_MAX or len(command.prefix) > prefix_bytes_max:
            raise BadArchive("the archive has too many quotas, or one whose prefix is too long")
        quotas[command.prefix] = Quota(*command)
    return tuple(sorted(quotas.values()))
