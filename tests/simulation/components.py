"""The classes that make up managers and agents. Tests replace some to add a fault."""

from collections.abc import Sequence

from agent.cluster.tasks.worker import Worker
from manager.daemon.controller_table import CONTROLLERS
from manager.daemon.wiring import Blueprint, ManagerParts
from manager.orchestration.controller_runner import Controller, Scope


class Components(Blueprint, frozen=True, kw_only=True):
    """The replaceable parts of managers and agents."""

    controllers: Sequence[Controller[ManagerParts]] = tuple(
        row for row in CONTROLLERS if row.scope is not Scope.HOST
    )
    worker: type[Worker] = Worker


REAL = Components()
