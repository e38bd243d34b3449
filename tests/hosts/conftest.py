"""The kinds of hosts that people have. Each file is a part of `scripts/test --release`."""

from tests.machine.conftest import package

__all__ = ["package"]
