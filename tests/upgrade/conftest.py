"""The released versions, for every test here."""

from tests.upgrade.versions import first, release, second

__all__ = ["first", "release", "second"]
