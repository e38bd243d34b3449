"""The released versions, which the checkout is compared with."""

from tests.upgrade.versions import first, fourth, release, second, third

__all__ = ["first", "fourth", "release", "second", "third"]
