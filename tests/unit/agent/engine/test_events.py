"""Filters of the event stream."""

import pytest

from agent.engine.events import Event, EventBus, matches
from shoal.common.clock import SystemClock
from shoal.common.engine_http.query import Filters

ID = "sha256:" + "1" * 64


def published(kind: str, actor: str, **attributes: str) -> Event:
    bus = EventBus(SystemClock())
    bus.publish(kind, "tag", actor, attributes)
    return bus.past()[0]


@pytest.mark.parametrize(
    ("image", "is_meant"),
    [("host:5000/app", True), ("host:5000/app:1", True), ("host", False), ("app", False)],
)
def test_image_filter_matches_with_and_without_tag(image: str, is_meant: bool) -> None:
    filters = Filters({"image": (image,)})
    name = "host:5000/app:1"
    assert matches(published("image", ID, name=name), filters) is is_meant
    assert matches(published("container", "c", image=name), filters) is is_meant


@pytest.mark.parametrize(
    ("image", "filtered"),
    [
        ("busybox", "busybox"),
        ("busybox:1.36", "busybox"),
        (f"busybox@{ID}", "busybox"),
        (ID, ID),
        ("Not A Name", "Not A Name"),
    ],
)
def test_image_filter_matches_container_events(image: str, filtered: str) -> None:
    event = published("container", "c", image=image)
    assert matches(event, Filters({"image": (filtered,)}))
    assert not matches(event, Filters({"image": ("other",)}))


def test_health_check_events_are_not_inventory_changes() -> None:
    bus = EventBus(SystemClock())
    for action in ("create", "exec_create: true", "exec_die", "health_status: healthy"):
        bus.publish("container", action, "c")
    assert bus.inventory_changes == 1


def test_container_filter_matches_name_prefix() -> None:
    event = published("container", "c", name="web.1.abc")
    assert matches(event, Filters({"container": ("web",)}))
    assert not matches(event, Filters({"container": ("abc",)}))
