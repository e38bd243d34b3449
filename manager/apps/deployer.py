"""Begins deploys and rollbacks, and answers dry runs. Called by `manager.api.apps`."""

import asyncio
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.forecast import forecast
from manager.apps.images import AskAgent, ImagePinner
from manager.apps.planner import DeployPlan, ObjectStep, Planner
from manager.apps.rollout import Rollout
from manager.apps.target import Target, project_target, version_target
from manager.apps.versions import rollback_version
from manager.compose.conversion import convert
from manager.control.operations import Operations
from manager.store.codec import encode_object
from shoal.common.clock import Clock
from shoal.common.uninterrupted import uninterrupted
from shoal.model.app_api import DeployRequest, Plan
from shoal.model.changes import Group
from shoal.model.errors import Conflict, InvalidArgument

MAX_TIMEOUT = 7 * 24 * 3600
_BATCH_BYTES = 500 << 10
_BATCH_OBJECTS = 200
"""With up to three versions, this much fits into one transaction."""


class Deployer:
    """Turns requests into targets, and targets into plans and rollouts."""

    def __init__(self, operations: Operations, clock: Clock, ask_agent: AskAgent) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._ask_agent = ask_agent

    async def project(self, app: str, request: DeployRequest) -> Target:
        """Return what a project asks for, with its images pinned."""
        spec = await asyncio.to_thread(
            convert, app, request.document, request.files, request.images
        )
        await self._operations.barrier.wait()
        pinner = ImagePinner(self._memory, self._operations.me, self._ask_agent, request)
        return await pinner.pinned(project_target(self._memory, spec, request))

    async def version(self, app: str, number: int) -> Target:
        """Return what a rollback asks for."""
        await self._operations.barrier.wait()
        return version_target(self._memory, rollback_version(self._memory, app, number))

    async def dry_run(self, target: Target) -> Plan:
        """Say what a deploy would do, or refuse it as the deploy would."""
        # In a thread, because a leader that is busy for seconds loses its lease.
        changes = await asyncio.to_thread(
            forecast,
            self._memory.objects(),
            self._plan(target),
            self._clock.now(),
            self._operations.ids,
        )
        return Plan(changes=changes, notices=target.app.notices)

    async def begin(self, target: Target, patience: int) -> Rollout:
        """Check everything, then write all but the services; mostly that is one transaction.

        A service may go without progress for `patience` seconds; 0 means the defaults.
        """
        if not 0 <= patience <= MAX_TIMEOUT:
            raise InvalidArgument(
                f"Timeout: give 0 to {MAX_TIMEOUT} seconds, not {patience}", field="Timeout"
            )
        first, writer = self._plan(target), self._operations.writer
        await writer.check_room(Group((*first.all_changes, *first.version_changes)))

        def decide() -> tuple[Group, DeployPlan | None]:
            plan = self._plan(target)
            batch, is_all = _first_batch([step for step in plan.objects if step.changes])
            changes = [change for step in batch for change in step.changes]
            changes += plan.version_changes if is_all else ()
            return Group(
                tuple(changes), f"deploy of {target.app.name}"
            ), plan if is_all else None

        for _ in range(len(first.objects) + 1):
            if (plan := await uninterrupted(writer.write(decide))) is not None:
                plan = replace(plan, objects=first.objects)
                return Rollout(self._operations, self._clock, plan, timedelta(seconds=patience))
        raise Conflict(
            f"another deploy is changing the secrets or configs of {target.app.name}; try again"
        )

    def _plan(self, target: Target) -> DeployPlan:
        sealer, ids = self._operations.sealer, self._operations.ids
        return Planner(self._memory, target, sealer, self._clock.now(), ids).plan()


def _first_batch(steps: list[ObjectStep]) -> tuple[list[ObjectStep], bool]:
    """Return the steps for the next transaction, and whether the version can go with them."""
    size = 0
    for count, step in enumerate(steps, start=1):
        size += sum(len(encode_object(change.object)) for change in step.changes)
        if size > _BATCH_BYTES or count > _BATCH_OBJECTS:
            return steps[:count], False
    return steps, True
