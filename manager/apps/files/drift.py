"""Finds drift between services and their Compose files. Pure.

Drift comes from commands such as `docker service update`. Both sides are compared as generated
Compose documents, so that equal settings are spelled alike.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from manager.apps.compose.triggers import as_trigger
from manager.apps.files.edits import Converted, as_deployed
from manager.cluster_objects.service_checks.service_networks import without_bridge
from manager.state.view import View
from shoal.model.autoscaling.settings import MANUAL_LABEL, SCALE_LABEL
from shoal.model.compose.compose_text import compose_document
from shoal.model.compose.jobs import TRIGGERS, section_of
from shoal.model.compose.text_changes import ABSENT
from shoal.model.ingress.domain_label import DOMAIN_LABEL, REDIRECT_LABEL
from shoal.model.shoal_labels import (
    ADDED_DOMAINS,
    DOMAIN_FROM_FLAG,
    DOMAIN_PORT_FROM_FILE,
    is_on,
)

Place = tuple[str, ...]
Drift = dict[Place, dict[Place, object]]
"""For each differing key path, the values that would make the files match the services."""
_OF_DOMAINS = (
    DOMAIN_LABEL,
    REDIRECT_LABEL,
    DOMAIN_FROM_FLAG,
    DOMAIN_PORT_FROM_FILE,
    ADDED_DOMAINS,
)
_OF_AUTOSCALING = (("deploy", "replicas"), ("deploy", "labels", MANUAL_LABEL))


def drift_of(view: View, files: Converted) -> Drift:
    found: Drift = {}
    for key, stored in files.stored.items():
        shown = without_bridge(files.app.services[key].spec)  # no stored spec has it
        written = compose_document([as_deployed(view, stored, shown, shown)])
        running = compose_document([stored])
        (old,), (new,) = written["services"].values(), running["services"].values()
        is_by_command = is_on(stored.labels, DOMAIN_FROM_FLAG) or ADDED_DOMAINS in stored.labels
        for place, value in _differences(old, new, ("services", key)):
            if is_by_command and place[-1] in _OF_DOMAINS:
                continue
            if SCALE_LABEL in stored.labels and place[2:] in _OF_AUTOSCALING:
                continue
            section = place[2]
            declarations: dict[Place, object] = {
                (section, name): declared
                for name, declared in running.get(section, {}).items()
                if name not in written[section] and name not in files.document.get(section, ())
            }
            is_job = section_of(files.document["services"][key]) == "jobs"
            own = _in_job(place, value, stored.labels) if is_job else {place: value}
            found[place] = own | declarations
    return found


def _in_job(place: Place, value: object, labels: Mapping[str, str]) -> dict[Place, object]:
    """Return a service's value at the place where a job has it."""
    job, keys = ("jobs", place[1]), place[2:]
    if keys[:-1] == ("deploy", "labels") and (trigger := as_trigger(keys[-1], labels)):
        return {(*job, TRIGGERS, trigger[0]): trigger[1]}
    return {(*job, *keys): value}


def _differences(old: Any, new: Any, place: Place) -> Iterator[tuple[Place, object]]:
    sides: list[Any] = [{} if side is ABSENT else side for side in (old, new)]
    if all(isinstance(side, dict) for side in sides):
        for key in sides[0] | sides[1]:
            yield from _differences(
                sides[0].get(key, ABSENT), sides[1].get(key, ABSENT), (*place, key)
            )
    elif old != new:
        yield place, new
