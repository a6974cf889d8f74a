"""The options that name the keys of encrypted archives, and the reading of those keys."""

import os
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Annotated, Final

import typer

from kvnode.cli.inputs import path, standard_input
from kvnode.cli.output import fail
from kvnode.common.text.decoding import trim
from kvnode.server.api.backup import encryption
from kvnode.server.api.backup.encryption import Identity, Recipient

IDENTITY_VARIABLE: Final = "KVNODE_AGE_IDENTITY_FILE"
_FILE_BYTES_MAX: Final = 1 << 20

RecipientOption = Annotated[
    list[str] | None,
    typer.Option(
        "--recipient",
        metavar="KEY",
        help="Encrypt the archive with age to this public key: age1… or an SSH key. Repeatable.",
    ),
]
RecipientsFileOption = Annotated[
    list[str] | None,
    typer.Option(
        "--recipients-file",
        metavar="FILE",
        help="Encrypt the archive to the public keys in this file, one per line. Repeatable.",
    ),
]
IdentityOption = Annotated[
    list[str] | None,
    typer.Option(
        "--identity",
        metavar="FILE",
        help="File with the private key of an encrypted archive, or - for stdin. Repeatable. "
        f"Default: ${IDENTITY_VARIABLE}.",
    ),
]


def read_recipients(keys: Sequence[str] | None, files: Sequence[str] | None) -> list[Recipient]:
    """Return the public keys of both options, or exit with 2.

    An empty key or file is an error, so that an unset variable in a script cannot disable encryption.
    """
    recipients = []
    for number, key in enumerate(keys or (), 1):
        try:
            recipients.append(encryption.parse_recipient(key))
        except ValueError as error:
            fail(f"--recipient number {number}: {error}", code=2)
    for name in files or ():
        recipients += _read_keys("--recipients-file", name, encryption.parse_recipients)
    return recipients


class IdentityFiles:
    """The files that ``--identity`` or its variable names. They are read only for an encrypted archive."""

    def __init__(self, names: Sequence[str] | None) -> None:
        default = trim(os.environ.get(IDENTITY_VARIABLE, ""))
        self.names = list(names or ([default] if default else []))
        self._origin = "--identity" if names else IDENTITY_VARIABLE

    @cached_property
    def identities(self) -> list[Identity]:
        """The private keys in all files. Exits with 2 if a file is unusable."""
        return [
            identity
            for name in self.names
            for identity in _read_keys(self._origin, name, encryption.parse_identities)
        ]


def _read_keys[T](option: str, name: str, parse: Callable[[bytes], list[T]]) -> list[T]:
    if not name or encryption.has_private_key(name):
        given = "a private key" if name else "an empty string"
        fail(f"{option} takes the name of a file, but got {given}", code=2)
    try:
        if name == "-":
            content = standard_input().read(_FILE_BYTES_MAX + 1)
        else:
            with path(name).open("rb") as file:
                content = file.read(_FILE_BYTES_MAX + 1)
        if len(content) > _FILE_BYTES_MAX:
            fail(f"{option} {name}: a key file may have at most 1 MiB", code=2)
        return parse(content)
    except OSError as error:
        fail(f"{option}: cannot read {name}: {error.strerror or error}", code=2)
    except ValueError as error:
        fail(f"{option} {name}: {error}", code=2)
