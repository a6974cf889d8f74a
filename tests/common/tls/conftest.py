"""Fixtures that generate certificates and let tests replace their files."""

from tests.support.certificates import files

__all__ = ["files"]
