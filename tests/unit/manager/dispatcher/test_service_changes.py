"""Which service changes must be sent to every node."""

import pytest

from manager.dispatcher.assignment_sender import is_sent_with_tasks
from shoal.model.changes import Event
from shoal.model.objects import Endpoint, Service
from shoal.model.spec.service import PortConfig
from tests.builders import make_service

PORTS = Endpoint(ports=(PortConfig(target_port=80, published_port=8080),))
HOST = Endpoint(ports=(PortConfig(target_port=80, published_port=80, publish_mode="host"),))
PLAIN, PUBLISHED = make_service(endpoint=Endpoint()), make_service(endpoint=PORTS)


@pytest.mark.parametrize(
    ("before", "after", "by_tasks"),
    [
        (None, PLAIN, True),
        (PLAIN, make_service(endpoint=HOST), True),
        (PLAIN, None, True),
        (None, PUBLISHED, False),
        (PUBLISHED, PLAIN, False),
        (PUBLISHED, None, False),
        (PLAIN, make_service(endpoint=Endpoint(), registry_auth=b"new"), False),
    ],
)
def test_only_published_port_and_auth_changes_go_to_all_nodes(
    before: Service | None, after: Service | None, by_tasks: bool
) -> None:
    assert is_sent_with_tasks(Event(before=before, after=after)) is by_tasks
