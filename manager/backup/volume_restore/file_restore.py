"""Gives `shoal volume restore` the second half of an app's restore.

The client replaces the data under a hold. Each app that mounts the volume then gets an
`AppRestore` with nothing left to replace, so the leader only starts and judges its services.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.rollout.lifecycle.owed_urls import noting_urls
from manager.apps.rollout.working_urls import working_now
from manager.backup.volume_restore.clients import Clients, plan_clients, should_run
from manager.backup.volume_restore.held_back import stopping_dependents
from manager.backup.volume_restore.restore_plan import Restoration
from manager.backup.volume_restore.restore_requests import new_check, restore_status
from manager.backup.volume_restore.running_jobs import apps_using
from manager.backup.volumes.coverage import FIRST_COPY, volumes_of_app
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.lookup import find_node
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.scheduler.volume_holds import users_of
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.app_policies.restores import check_of
from manager.state.keyed_changes import put
from manager.state.running_commands import admitting_restore, obstacle_to
from manager.state.view import View
from manager.store.draft import Draft
from manager.volumes.moves import places_of, stopped_hold
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import Clock
from shoal.model.api.volume_backups import RestoreState, RestoreStatus
from shoal.model.api.volume_transfer import HOLD_TIME, HoldRequest, VolumeHold
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume
from shoal.model.changes import Change, Group
from shoal.model.errors import InvalidArgument
from shoal.model.objects import Node
from shoal.model.rollouts import CommandKind, OwedUrls

Plans = Mapping[str, Restoration]
"""What each app does once the volume has its new data."""


class FileRestore:
    """The manager's part of one request of `shoal volume restore`."""

    def __init__(self, operations: ClusterOperations, clock: Clock, ask: AskAgent) -> None:
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._ask = ask

    async def urls_at_stake(self, request: HoldRequest) -> dict[str, OwedUrls]:
        """Return the working URLs of the apps that a new hold stops, by app."""
        view, volumes = self._view, request.volumes
        node = find_node(view, request.target)
        apps = apps_using(view, volumes) if users_of(view, volumes, node.id) else []
        found = await run_all(working_now(self._operations, app) for app in apps)
        return dict(zip(apps, found, strict=True))

    def noting(self, urls: Mapping[str, OwedUrls]) -> Iterator[Change]:
        for app, found in urls.items():
            yield from noting_urls(self._view, app, found)

    async def plans_of_hold(self, name: str) -> Plans:
        """A slow node must not let the hold expire. `start` then plans again."""
        hold = stopped_hold(self._view, name)
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_TIME.total_seconds() / 3):
                return await self._plans(hold.volumes, hold.target or "")
        return {}

    async def _plans(self, names: Sequence[str], target: str) -> Plans:
        if len(names) != 1 or not target:
            raise InvalidArgument("a restore has one volume and a target node")
        view, plans = self._view, {}
        node = find_node(view, target)
        for app in apps_using(view, names):
            volumes = (_restored(view, app, names[0], node, self._clock.now()),)
            clients = await plan_clients(view, app, volumes, self._operations.checks, self._ask)
            plans[app] = Restoration(volumes, (), clients=clients)
        return plans

    def following(
        self, hold: VolumeHold, finishing: Sequence[Change], plans: Plans
    ) -> tuple[Change, ...]:
        """Return the changes that go with a hold's end. No refusal may prevent that end."""
        after, now = Draft(self._view), self._clock.now()
        after.apply(finishing)
        return tuple(
            change
            for app, plan in plans.items()
            if obstacle_to(after, app, CommandKind.RESTORE) is None
            for change in _starting(after, hold.name, app, plan, now, hold.created_at)
        )

    async def start(self, hold: str, request: HoldRequest) -> list[RestoreStatus]:
        """Return the restores that follow a hold. Begin them, unless its end has done so."""
        view = self._view
        plans = {} if self._begun(hold) else await self._plans(request.volumes, request.target)

        def decide() -> tuple[Group, None]:
            begun, now = {restore.app for restore in self._begun(hold)}, self._clock.now()
            changes = (
                change
                for app in sorted(plans.keys() - begun)
                for change in _starting(view, hold, app, plans[app], now, None)
            )
            return Group(tuple(changes), "volume restored"), None

        await self._operations.writer.write(decide)
        return [restore_status(own, check_of(view, own)) for own in self._begun(hold)]

    def _begun(self, hold: str) -> list[AppRestore]:
        return [r for r in self._view.all_keyed(AppRestore) if r.run == _run_of(hold, r.app)]


def _run_of(hold: str, app: str) -> str:
    return f"{hold}-{app}"


def _restored(view: View, app: str, volume: str, node: Node, now: datetime) -> RestoredVolume:
    own = (v for v in volumes_of_app(view, app) if v.volume == volume)
    known = max(own, key=lambda copy: copy.node_id == node.id, default=None)
    name = known.name if known else volume
    return RestoredVolume(
        repository=name,
        snapshot="",
        taken_at=now,
        method="",
        name=name,
        copy=known.copy if known else FIRST_COPY,
        volume=volume,
        node_id=node.id,
        hostname=node.name,
        is_done=True,
    )


def _starting(
    view: View, hold: str, app: str, plan: Restoration, now: datetime, held: datetime | None
) -> tuple[Change, ...]:
    """Return the changes that let the leader go on. A copy that no service uses needs none.

    `held` is when the hold began, if it ends in the same transaction. Only then can services be
    kept waiting for their dependencies.
    """
    (volume,), clients = plan.volumes, plan.clients or Clients()
    places = (p for p in places_of(view, volume.volume) if p.node_id == volume.node_id)
    if not any(place.is_claimed or place.services for place in places):
        return ()
    restore = AppRestore(
        id=AppRestore.id_for(app),
        created_at=held or now,
        updated_at=now,
        app=app,
        from_app=app,
        run=_run_of(hold, app),
        state=RestoreState.RUNNING,
        volumes=plan.volumes,
        has_stopped=True,
        steps=tuple(f"{text[0].upper()}{text[1:]}" for text in clients.effects),
    )
    check = new_check(view, restore, clients)
    waiting = (  # the hold keeps their tasks from running
        service.spec.name
        for service in services_using(view, volume.volume)
        if should_run(view, service) and readiness_of(view, service).coming
    )
    check = replace(check, is_partial=True, servers=tuple(sorted({*check.servers, *waiting})))
    admission = admitting_restore(view, app, restore.run, CommandKind.RESTORE)
    names, stops = stopping_dependents(view, restore, check, now) if held else ((), ())
    return put(view, restore), put(view, replace(check, held_back=names)), admission, *stops
