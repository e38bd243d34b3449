"""The index of a host's containers."""

import random

from agent.engine.container_index import Registry
from tests.containers import make_container, make_record


def test_container_is_found_by_its_task_until_it_is_dropped(tmp_path) -> None:
    registry = Registry(random.Random(0))
    first, second, standalone = (
        make_container(tmp_path, make_record(name * 64, name=name, owner=owner))
        for name, owner in (("a", "task"), ("b", "task"), ("c", ""))
    )
    for container in (first, second, standalone):
        registry.add(container)
    assert (registry.of_task("task"), registry.of_task("")) == (first, None)
    registry.drop(first)
    assert registry.of_task("task") is second
    registry.drop(second)
    registry.drop(standalone)
    assert registry.of_task("task") is None
