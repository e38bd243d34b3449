"""Fixtures for the released versions."""

from tests.upgrade.versions import first, release, second, third

__all__ = ["first", "release", "second", "third"]
