"""The values of the setting ``cryptor``. They are never called, because kvnode encrypts with TLS."""

from typing import Final


class BaseCryptor:
    """The base class of an application's own cryptor."""

    def __init__(self, config: object) -> None:
        self.config = config


class Cryptor(BaseCryptor):
    """Requests encryption, which requires TLS for nodes beyond loopback."""


class DummyCryptor(BaseCryptor):
    """Requests no encryption."""


default_cryptor: Final = Cryptor
