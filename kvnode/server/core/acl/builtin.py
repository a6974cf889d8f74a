"""The built-in ACL IDs and values. The command line uses them without importing the store."""

from typing import Final

MANAGEMENT_ID: Final = "00000000-0000-0000-0000-000000000001"
"""ID of the policy that allows everything."""
READ_ONLY_ID: Final = "00000000-0000-0000-0000-000000000002"
"""ID of the policy that allows reading everything."""
ANONYMOUS_ID: Final = "00000000-0000-0000-0000-000000000002"
"""Accessor of the anonymous token, which applies to requests without a token."""
HIDDEN: Final = "<hidden>"
"""Returned in place of a secret, if the caller may not read it or only its hash is stored."""
