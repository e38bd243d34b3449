"""Tracks each service's migration progress in a label on the Swarm service.

There is no state file to lose, and the command can be repeated from any machine. Pure. Specs
are edited as plain JSON, since a newer Docker has fields that Shoal's types would drop.

Any update would rerun a job, so a job's label is stored on a Swarm config instead. So is that
of a service that has ended.
"""

from collections.abc import Sequence
from copy import deepcopy
from enum import StrEnum
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.migrate.inventory import Inventory, Service
from shoal.model.errors import FailedPrecondition
from shoal.model.spec.service import PortConfig

LABEL = "moved-to-shoal"
NOWHERE = f"node.id=={LABEL}"
"""The constraint that stops a global service."""

RawSpec = dict[str, Any]


class Phase(StrEnum):
    """A migration phase. From `COPIED` on, Shoal's volumes hold the authoritative data."""

    STOPPED = "stopped"
    COPIED = "copied"
    MOVED = "moved"
    RETURNING = "returning"


class VolumeCopy(Struct, frozen=True, kw_only=True, order=True):
    """A volume on a node of the Swarm, and its name and node in Shoal."""

    name: str
    node: str
    new_name: str
    new_node: str


class Progress(Struct, frozen=True, kw_only=True):
    """A service's phase, its settings before it was stopped, and its running task count.

    `is_overwritten`: a move back has started overwriting the Swarm's files and has not
    finished. `has_ended`: the service has run to its end in the Swarm, so it moves as a job.
    """

    phase: Phase = Phase.STOPPED
    replicas: int = 0
    running: int = 0
    ports: tuple[PortConfig, ...] = ()
    volumes: tuple[VolumeCopy, ...] = ()
    is_overwritten: bool = False
    has_ended: bool = False

    def at(self, phase: Phase) -> Progress:
        stays = self.is_overwritten and phase is not Phase.STOPPED
        return replace(self, phase=phase, is_overwritten=stays or phase is Phase.RETURNING)


def progress_of(service: Service) -> Progress | None:
    if LABEL not in service.spec.labels:
        return None
    try:
        return msgspec.json.decode(service.spec.labels[LABEL], type=Progress)
    except msgspec.MsgspecError as error:
        raise FailedPrecondition(
            f"the label {LABEL} of the Swarm's service {service.name} is damaged: {error}"
        ) from error


def labels_of(progress: Progress) -> dict[str, str]:
    return {LABEL: msgspec.json.encode(progress).decode()}


def config_of(job: Service) -> str:
    """Return the name of the config that stores a job's label."""
    return f"{LABEL}-{job.id}"


def with_job_labels(swarm: Inventory) -> Inventory:
    """Copy the progress labels from configs to their jobs, and drop those configs."""
    services = dict(swarm.services)
    for name, service in swarm.services.items():
        if config := swarm.configs.get(config_of(service)):
            labels = {**service.spec.labels, **config.spec.labels}
            services[name] = replace(service, spec=replace(service.spec, labels=labels))
    configs = {
        name: stored
        for name, stored in swarm.configs.items()
        if LABEL not in stored.spec.labels
    }
    return replace(swarm, services=services, configs=configs)


def stopped(spec: RawSpec, progress: Progress) -> RawSpec:
    """Return the spec scaled to zero and without ports, so that Swarm frees them."""
    changed = _with_size(spec, 0, (), [] if "Replicated" in spec["Mode"] else [NOWHERE])
    changed["Labels"] |= labels_of(progress)
    return changed


def started(spec: RawSpec, progress: Progress, constraints: Sequence[str]) -> RawSpec:
    """Return the spec with its replicas and ports restored, and constraints added."""
    changed = _with_size(spec, progress.replicas, progress.ports, constraints)
    changed["Labels"].pop(LABEL, None)
    return changed


def _with_size(
    spec: RawSpec, replicas: int, ports: Sequence[PortConfig], constraints: Sequence[str]
) -> RawSpec:
    spec = deepcopy(spec)
    spec["Labels"] = spec.get("Labels") or {}
    if "Replicated" in spec["Mode"]:
        spec["Mode"]["Replicated"]["Replicas"] = replicas
    spec.setdefault("EndpointSpec", {})["Ports"] = msgspec.to_builtins(list(ports))
    placement = spec["TaskTemplate"].setdefault("Placement", {})
    kept = [
        rule for rule in placement.get("Constraints", ()) if rule not in (NOWHERE, *constraints)
    ]
    placement["Constraints"] = [*kept, *constraints]
    return spec
