"""Fixtures for the released versions."""

from tests.upgrade.versions import first, fourth, release, second, third

__all__ = ["first", "fourth", "release", "second", "third"]
