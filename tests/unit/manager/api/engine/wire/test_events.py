"""Task and service events for `docker events`, and which clients receive them."""

import pytest

from manager.api.engine.events import RecordedEvent, matches
from manager.api.engine.wire.events import EventMessage, event_message
from shoal.common.engine_http.query import Filters
from shoal.model.changes import Event
from shoal.model.objects import Task, UserContainer
from shoal.model.states import TaskState as S
from tests.builders import make_network, make_task


@pytest.mark.parametrize(
    ("before", "after", "action"),
    [
        (None, make_task(state=S.NEW), "create"),
        (make_task(state=S.STARTING), make_task(), "running"),
        (make_task(), make_task(state=S.FAILED, err="exit 1"), "failed"),
        (make_task(state=S.FAILED), None, "remove"),
        (make_task(), make_task(since=5), None),
    ],
)
def test_task_state_change_determines_event_action(
    before: Task | None, after: Task | None, action: str | None
) -> None:
    message = event_message(Event(before=before, after=after))
    assert (message.action if message is not None else None) == action


def test_failed_task_event_has_service_node_and_error() -> None:
    message = event_message(
        Event(before=make_task(), after=make_task(state=S.FAILED, err="exit 1"))
    )
    assert message is not None
    assert message.attributes == {
        "name": "web.1.t1",
        "service.id": "s1",
        "service.name": "web",
        "node.id": "n1",
        "desired": "running",
        "error": "exit 1",
    }


def test_attached_standalone_container_emits_no_task_event() -> None:
    place = UserContainer(network_id=make_network().id, container_id="c", container_name="c")
    assert event_message(Event(after=make_task(attached=place))) is None


@pytest.mark.parametrize(
    ("asked", "passed"),
    [
        ({}, False),
        ({"service": ("web",)}, False),
        ({"type": ("task",)}, True),
        ({"type": ("task", "service"), "service": ("web",)}, True),
        ({"type": ("task",), "service": ("other",)}, False),
        ({"type": ("task",), "node": ("n1",), "event": ("running",)}, True),
        ({"type": ("task",), "container": ("x",)}, False),
    ],
)
def test_task_events_require_type_task_filter(
    asked: dict[str, tuple[str, ...]], passed: bool
) -> None:
    message = event_message(Event(before=make_task(state=S.STARTING), after=make_task()))
    assert isinstance(message, EventMessage)
    assert matches(Filters(asked), RecordedEvent(message=message, nanos=1)) is passed
