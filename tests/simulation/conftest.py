"""Turns logs off and reduces garbage collection."""

import gc
from collections.abc import Iterator

import pytest
import structlog

from tests.simulation.quiet import quiet


@pytest.fixture(autouse=True, scope="session")
def _collect_less_garbage() -> Iterator[None]:
    """Save a sixth of the time: a run creates many objects, few of them garbage."""
    before = gc.get_threshold()
    gc.set_threshold(50_000, 20, 20)
    yield
    gc.set_threshold(*before)


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    before = structlog.get_config()
    quiet()
    yield
    structlog.configure(**before)
