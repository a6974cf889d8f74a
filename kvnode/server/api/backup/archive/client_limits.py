"""The rate limits of single clients in the header of an archive."""

from kvnode.common.net.addresses import is_ip
from kvnode.errors import BadArchive, BadRequest
from kvnode.server.api.backup.archive.state import Fields, extra, list_field
from kvnode.server.core.store.client_limits import (
    CLIENT_LIMITS_MAX,
    NAME_CHARACTERS_MAX,
    ClientLimit,
    read_client_limits,
)
from kvnode.server.core.store.commands.base import check_command
from kvnode.server.core.store.commands.client_limit import SetClientLimit
from kvnode.server.core.store.view import View


def client_limit_fields(view: View) -> Fields:
    """Return the fields for kvnode's part of the header. There are none without limits."""
    limits = [list(limit) for limit in read_client_limits(view).values()]
    return {b"ClientLimits": limits} if limits else {}


def archived_client_limits(header: Fields) -> tuple[ClientLimit, ...]:
    """Return the limits of a header in the order of their rows, or raise ``BadArchive``."""
    limits: dict[str, ClientLimit] = {}
    for fields in list_field(extra(header), b"ClientLimits"):
        try:
            client, accessor, scaled_rate = fields
            limit = ClientLimit(str(client, "utf-8"), str(accessor, "utf-8"), scaled_rate)
            check_command(SetClientLimit(*limit))
        except (TypeError, ValueError, BadRequest) as error:
            raise BadArchive("a client limit of the archive is not readable") from error
        if max(len(limit.client), len(limit.accessor)) > NAME_CHARACTERS_MAX:
            if is_ip(limit.client):
                continue  # 0.8.0 accepted a zone of any length, although no client can have it
            raise BadArchive("a client limit of the archive has a name that is too long")
        if len(limits) >= CLIENT_LIMITS_MAX or not limit.scaled_rate:
            raise BadArchive("the archive has too many client limits, or one without a rate")
        limits[limit.client] = limit
    return tuple(sorted(limits.values()))
