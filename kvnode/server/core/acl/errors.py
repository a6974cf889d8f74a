"""The errors for denied requests. They must not be compiled, because their base class is interpreted."""

from collections.abc import Mapping

from kvnode.errors import PermissionDenied, Reason
from kvnode.server.core.store.commands.permissions import Permission


def denial_of(permission: Permission, message: str = "Permission denied") -> PermissionDenied:
    """Return the error for a missing permission."""
    return PermissionDenied(message, lacks=str(permission), permission=permission.kind)


def acl_not_found(*, lacks: str = "") -> PermissionDenied:
    """Return Consul's error for an unknown token or ACL object."""
    return PermissionDenied("ACL not found", lacks=lacks, reason=Reason.ACL_NOT_FOUND)


class OperationsDenied(PermissionDenied):
    """Some operations of a transaction are denied. ``positions`` holds their indexes."""

    def __init__(
        self, missing: Mapping[int, Permission], message: str = "Permission denied"
    ) -> None:
        """Take the missing permission of each denied operation, by the operation's index."""
        super().__init__(
            message,
            lacks=", ".join(f"{permission} (operation {at})" for at, permission in missing.items()),
            permission=", ".join(sorted({permission.kind for permission in missing.values()})),
        )
        self.positions = tuple(missing)
