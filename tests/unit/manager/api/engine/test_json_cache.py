"""Lists are built from cached JSON, and never show outdated objects."""

from typing import Any

import msgspec
import pytest

from manager.api.engine.json_cache import MAX_ITEM_BYTES, JSONCache
from manager.store.memory import Memory
from shoal.model.changes import Event
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from tests.builders import make_service


class Shown:
    """A cache for a few services that counts how often it encodes one."""

    def __init__(self, limit: int) -> None:
        self.memory = Memory()
        self.made: list[str] = []
        self.cache = JSONCache(self.memory, self._show, limit)

    def _show(self, service: Service, beside: str) -> dict[str, object]:
        self.made.append(service.id)
        return {"ID": service.id, "Name": service.spec.name, "Beside": beside}

    def put(self, identity: str, name: str) -> Service:
        service = make_service(identity, ServiceSpec(name=name))
        before = self.memory.put(service)
        self.memory._notify([Event(before=before, after=service)])
        return service

    def listed(self, beside: str = "") -> list[Any]:
        objects = ((service, beside) for service in self.memory.services())
        return [msgspec.json.decode(data) for data in self.cache.encoded(objects)]


@pytest.fixture
def shown() -> Shown:
    return Shown(limit=1000)


def test_unchanged_object_is_encoded_once(shown: Shown) -> None:
    for identity in "abc":
        shown.put(identity, identity)
    assert shown.listed() == shown.listed()
    assert shown.made == ["a", "b", "c"]


def test_changed_object_or_context_is_encoded_again(shown: Shown) -> None:
    shown.put("a", "old")
    shown.put("b", "b")
    shown.listed()
    shown.put("a", "new")
    assert [row["Name"] for row in shown.listed()] == ["new", "b"]
    assert [row["Beside"] for row in shown.listed("x")] == ["x", "x"]
    assert shown.made == ["a", "b", "a", "a", "b"]


def test_object_changed_during_listing_is_not_cached(shown: Shown) -> None:
    old = shown.put("a", "old")
    begun = shown.cache.encoded([(old, "")])
    shown.put("a", "new")
    assert b"old" in next(begun)
    assert [row["Name"] for row in shown.listed()] == ["new"]


def test_cache_respects_size_limits(shown: Shown) -> None:
    for number in range(100):
        shown.put(f"s{number:02}", "name")
    assert len(shown.listed()) == len(shown.listed()) == 100
    again = shown.made[100:]
    assert 70 < len(again) < 100
    shown.put("s00", "x" * MAX_ITEM_BYTES)
    assert shown.listed()[0]["Name"] == "x" * MAX_ITEM_BYTES
