"""Writes an intent's plan. One transaction admits the command and stores its rollout."""

from collections.abc import Awaitable, Callable, Iterator
from datetime import datetime
from functools import partial

from msgspec.structs import replace

from manager.access import deployer_images
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.history.edits_outside_files import recording_edits
from manager.apps.history.git_deploys import check_wanted
from manager.apps.history.version_notes import noting, noting_builds
from manager.apps.history.versions import current_specs
from manager.apps.intents.kinds import (
    ChangeDomains,
    ChangeValues,
    Deploy,
    Intent,
    Scale,
    UpdateImages,
)
from manager.apps.intents.update import check_update
from manager.apps.plan.pipeline import Pipeline, Planned
from manager.apps.plan.planner import DeployPlan, ObjectStep
from manager.apps.plan.risk_confirmation import require_consent
from manager.apps.render.target import Target
from manager.apps.rollout.new_backends import adding_backends
from manager.apps.rollout.recording import moving_routes, new_rollout, recording
from manager.apps.rollout.spec_writer import scaling
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.store_writer import ATTEMPTS
from manager.orchestration.services.first_start_records import entering
from manager.state.data_locks import check_unlocked
from manager.state.keyed_changes import insert
from manager.state.keyed_kinds import PLAN_INPUTS, records_of
from manager.state.running_commands import check_admitted
from manager.state.view import View
from manager.store.codec import encode_object
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import current_caller
from shoal.model.access.image_names import images_of
from shoal.model.apps.versions import ENGINE_API
from shoal.model.apps.warnings import ChangeWarning, WarningKind, warning_notices
from shoal.model.changes import Change, Group
from shoal.model.errors import Conflict
from shoal.model.objects import Config, Network, Secret

_BATCH_BYTES = 500 << 10
_BATCH_OBJECTS = 200
"""Objects per transaction, leaving room for up to three app versions."""

Announce = Callable[[ChangeWarning], Awaitable[None]]


async def unheard(notice: ChangeWarning) -> None:
    """Discard a notice. For changes that no client follows, such as a scheduled update."""
    del notice


class PlanWriter:
    """Plans again whenever the app has changed between the plan and its write."""

    def __init__(self, operations: ClusterOperations, clock: Clock, pipeline: Pipeline) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._pipeline = pipeline

    async def write(
        self, intent: Intent, patience: int, announce: Announce = unheard
    ) -> Planned:
        """Plan and write an intent. Return the plan, with the risks that are left to tell."""
        planned = await self._pipeline.plan(intent)
        writer = self._operations.writer
        first = planned.plan
        await writer.check_room(Group((*first.all_changes, *first.version_changes)))
        announced: set[ChangeWarning] = set()
        for _ in range(len(first.objects) + ATTEMPTS):
            plan = planned.plan
            risks = require_consent(self._memory, plan.risks, intent.confirmed)
            for notice in warning_notices(plan.downtime, WarningKind.DOWNTIME):
                if notice not in announced:
                    self._check_writable(planned.target)
                    announced.add(notice)
                    await announce(notice)
            if await uninterrupted(
                writer.write(partial(self._next_write, planned, first, patience))
            ):
                await self._record(intent, plan)
                return planned._replace(plan=replace(plan, objects=first.objects, risks=risks))
            planned = await self._pipeline.plan(intent)
        raise Conflict(f"another client keeps changing app {intent.app.name}; try again")

    async def _record(self, intent: Intent, plan: DeployPlan) -> None:
        records = AppRecords(self._operations, self._clock, intent.app.name)
        if isinstance(intent, Deploy) and intent.origin is not None:
            await records.set_origin(intent.origin, intent.sensitive_files)
        if isinstance(intent, Deploy):
            await records.rebalance(intent.app.services.keys())
            await records.pin_written_volumes()
        if plan.hiding_mounts:
            await records.accept_hiding(plan.hiding_mounts)
        if plan.refreshes is not None:
            await records.expect_refreshes(plan.refreshes)

    def _check_writable(self, target: Target) -> None:
        """Raise if the app's present state refuses the intent."""
        if target.intent.is_from_git:
            check_wanted(self._memory, target.app.name, target.intent.request_id)
        if not isinstance(target.intent, Scale):
            check_admitted(self._memory, target.app.name, target.command_kind)
        if not target.intent.swap:
            check_unlocked(self._memory, target.app.name)
        if isinstance(target.intent, UpdateImages):
            check_update(self._memory, target.intent)

    def _next_write(
        self, planned: Planned, first: DeployPlan, patience: int
    ) -> tuple[Group, bool]:
        """Return the next transaction (empty if the plan is stale) and whether it is last."""
        (copy, target, plan), now = planned, self._clock.now()
        self._check_writable(target)
        is_of_settings = isinstance(target.intent, ChangeValues | ChangeDomains)
        if _state_of(self._memory, target) != _state_of(copy, target) or any(
            self._memory.find(change.object.id) != copy.find(change.object.id)
            for change in plan.version_changes
        ):
            return Group(()), False
        batch, is_all = _first_batch([step for step in plan.objects if step.changes])
        changes = [change for step in batch for change in step.changes]
        changes += plan.version_changes if is_all else ()
        is_new = insert(plan.version) in changes
        if is_all:
            changes += _notes(self._memory, target.deploy, plan, now, is_new=is_new)
        if is_all and isinstance(target.intent, Scale):
            changes = list(scaling(self._memory, changes, (s.spec for s in plan.services), now))
        elif is_all and (plan.services or not is_of_settings):
            whole = replace(plan, objects=first.objects)
            wanted = new_rollout(self._operations, target, whole, current_caller(), now)
            wanted = replace(wanted, timeout=patience)
            changes += recording(
                self._operations, wanted, plan, target.command_kind, is_new_version=is_new
            )
            changes += moving_routes(self._operations, target, plan)
            changes += adding_backends(self._memory, target, plan)
            changes += entering(self._memory, target.app.name, plan.first_starts, now)
            changes += target.intent.swap.change(self._memory) if target.intent.swap else ()
        if is_all and target.is_manual_edit:
            edits = (step.spec_change for step in plan.services)
            changes += recording_edits(
                self._memory,
                target.app.name,
                edits,
                current_caller(),
                now,
                edits_files=target.edits_files,
            )
        return Group(tuple(changes), f"deploy of {target.app.name}"), is_all


def _notes(
    view: View, deploy: Deploy | None, plan: DeployPlan, now: datetime, *, is_new: bool
) -> Iterator[Change]:
    """Yield the changes that record who has made the version, and from what."""
    commit = deploy.commit if deploy else None
    builds = deploy.builds if deploy else {}
    taken = deploy.taken if deploy else None
    if not is_new:
        yield from noting_builds(view, plan.version, builds)
    elif plan.version.source != ENGINE_API:
        source = taken.source if taken else None
        yield from noting(
            view, plan.version, current_caller(), commit, builds=builds, images_from=source
        )
    if deploy and taken:  # a deployer's image stays one under its new name
        digests = {build.digest for build in builds.values() if build.by_deployer}
        images = (
            i for service in deploy.app.services.values() for i in images_of(service.spec)
        )
        yield from deployer_images.recording(
            view, (i for i in images if i.digest in digests), now
        )


def _state_of(view: View, target: Target) -> tuple[object, ...]:
    """Return the cluster state that a plan depends on, to detect a stale plan."""
    app = target.app
    names = {network.name for network in app.networks} | {
        payload.name for payload in app.secrets + app.configs
    }
    objects: list[Network | Secret | Config] = [
        *view.networks(),
        *view.secrets(),
        *view.configs(),
    ]
    named = [stored for stored in objects if stored.name in names]
    records = {record.id: record.version for record in records_of(view, PLAN_INPUTS, app.name)}
    return current_specs(view, app.name), named, records


def _first_batch(steps: list[ObjectStep]) -> tuple[list[ObjectStep], bool]:
    """Return the steps that fit in one transaction, and whether all of them did."""
    size = 0
    for count, step in enumerate(steps, start=1):
        size += sum(len(encode_object(change.object)) for change in step.changes)
        if size > _BATCH_BYTES or count > _BATCH_OBJECTS:
            return steps[:count], False
    return steps, True
