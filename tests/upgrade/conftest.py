"""Fixtures for the released versions."""

from tests.upgrade.versions import fifth, first, fourth, release, second, seventh, sixth, third

__all__ = ["fifth", "first", "fourth", "release", "second", "seventh", "sixth", "third"]
