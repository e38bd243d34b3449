"""Finds the sidecars that have fewer replicas than their owners have tasks. Pure."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from manager.orchestration.tasks.global_nodes import eligible_nodes
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec


class MissingSidecar(NamedTuple):
    """A sidecar that has fewer replicas than its owner has `tasks`."""

    sidecar: ServiceSpec
    owner: ServiceSpec
    tasks: int

    @property
    def is_replicated(self) -> bool:
        return mode_of(self.owner) is Mode.REPLICATED

    @property
    def sentence(self) -> str:
        sidecar, owner = short_name(self.sidecar), short_name(self.owner)
        key = f"deploy.replicas: {self.tasks}" if self.is_replicated else "deploy.mode: global"
        return (
            f"only {replicas_of(self.sidecar)} of the {self.tasks} tasks of {owner} can have"
            f" the sidecar {sidecar}, and requests that need it fail on the others: set {key}"
            f" for {sidecar}"
        )


def missing_sidecars(view: View, specs: Iterable[ServiceSpec]) -> Iterator[MissingSidecar]:
    """Yield the sidecars that only some tasks of their owners get. Scaled to 0, one is off."""
    by_name = {spec.name: spec for spec in specs}
    for spec in by_name.values():
        replicas = replicas_of(spec) if mode_of(spec) is Mode.REPLICATED else 0
        for owner in filter(None, map(by_name.get, owner_names(spec) if replicas else ())):
            is_global = mode_of(owner) is Mode.GLOBAL
            tasks = len(eligible_nodes(view, owner)) if is_global else replicas_of(owner)
            if tasks > replicas:
                yield MissingSidecar(spec, owner, tasks)
