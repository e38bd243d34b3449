"""Stopped services and one-off tasks (`shoal app stop`, `shoal run`). Pure."""

from collections.abc import Mapping
from datetime import datetime

from shoal.model.canary.records import CANDIDATE_OF_LABEL, is_candidate
from shoal.model.ids import ServiceID
from shoal.model.objects import KeyedObject

RUN_OF_LABEL = "io.shoal.run-of"
"""Service or container label that Shoal sets (`SERVICE`): A [one-off
task](docs/guides/manage-an-app.md#run-a-one-off-command), which is not part of the app's
versions.
"""


class ServiceStop(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keeps a service without tasks, although its spec is unchanged; keyed by service ID.

    It applies only while the service has `spec_version`, so `docker service update` starts it.
    """

    table = "service-stop"

    spec_version: int


class OneOff(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The state of a one-off task, keyed by the ID of its temporary service.

    Attributes:
        origin: the service that it copies.
        until: the end of the lease, which the client's manager renews; None without a client.
        has_task: its only task was created.
        may_start: the client has attached to the container, or there is no client.
        is_server: it runs the service's own program on the service's data, or is for a copy.
            The service is not started meanwhile.
        outlives_client: once it may start, the end of its lease does not stop it.
        user: who has started it, with `role` and the mark of the `account`. The run ends if
            that user loses access.
    """

    table = "one-off"

    origin: ServiceID
    until: datetime | None = None
    has_task: bool = False
    may_start: bool = False
    is_server: bool = False
    outlives_client: bool = False
    user: str = ""
    role: str = ""
    account: str = ""

    @property
    def needs_client(self) -> bool:
        return self.until is not None and not (self.outlives_client and self.may_start)


def is_one_off(labels: Mapping[str, str]) -> bool:
    """Whether a service or a container with these labels belongs to a one-off task."""
    return RUN_OF_LABEL in labels


def is_temporary(labels: Mapping[str, str]) -> bool:
    """Whether a service is a one-off task or a canary's candidate, so no part of a version."""
    return is_one_off(labels) or is_candidate(labels)


def origin_name(labels: Mapping[str, str]) -> str:
    """Return the name of the service that a temporary service copies; empty for all others."""
    return labels.get(RUN_OF_LABEL) or labels.get(CANDIDATE_OF_LABEL, "")
