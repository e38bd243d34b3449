"""The released versions, which the checkout is compared with."""

from tests.upgrade.versions import first, release, second, third

__all__ = ["first", "release", "second", "third"]
