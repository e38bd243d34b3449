"""Removes an app and its history. Volumes and their settings stay, unless the caller asks."""

from collections.abc import Collection, Iterator
from datetime import timedelta
from functools import partial
from shlex import quote

import structlog
from msgspec.structs import replace

from manager.apps.commands import kept_settings
from manager.apps.commands.kept_others import kept_others
from manager.apps.commands.stop import Stop
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.history.git_deploys import removal_note
from manager.apps.history.history_store import read_history
from manager.apps.history.removed_images import remembering_images
from manager.apps.history.settings import read_settings
from manager.apps.history.versions import stored_versions
from manager.apps.intents.selection import dependencies
from manager.apps.networks.shared_networks import lost_peer_warnings
from manager.apps.services.service_risks import stop_risks
from manager.apps.verdict.waits import unconfirmed_stop, wait_for_stop
from manager.apps.volumes.bind_volumes import known_volumes
from manager.apps.volumes.volume_removal import (
    AppVolumes,
    VolumeNodes,
    keeping_anonymous_volumes,
)
from manager.cluster_objects.lookup import visible_networks, visible_payloads
from manager.cluster_objects.networks import users_of
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.tasks.slots import stopping, unreachable
from manager.state.keyed_changes import delete
from manager.state.keyed_kinds import Lifetime, Owner, kinds_of, records_of
from manager.state.running_commands import check_admitted
from manager.state.stop_times import stop_time
from manager.state.view import View, is_review_app, reviews_of
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import caller_is_limited, caller_sees
from shoal.model.api.apps.deploys import AppRemoval, DeployEvent, RemovalWait
from shoal.model.apps.first_starts import Migrations
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.settings import AppSettings
from shoal.model.apps.updates import RemovedImages
from shoal.model.apps.versions import app_of, short_name
from shoal.model.changes import Change, Create, Delete, Group
from shoal.model.defaults import secret_and_config_ids
from shoal.model.errors import Conflict, NotFound
from shoal.model.formats.wording import counted, first_names
from shoal.model.ids import ServiceID
from shoal.model.objects import Config, Network, Secret, Service, Task
from shoal.model.rollouts import CommandKind
from shoal.model.services.dockerenv import AppDockerenv

STOP_SECONDS = 30.0
"""How long the request waits for tasks to stop."""
_BATCH = 50
_NAMED = 5
_log = structlog.get_logger(__name__)

_Shared = Network | Secret | Config


class AppRemover:
    """Removes one app. If interrupted, repeating the request finishes the removal.

    With `nodes`, it deletes the app's volumes too, even if nothing else is left of the app.
    `keeps_volumes` prevents that, except for a review app, which never leaves data behind.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        app: str,
        nodes: VolumeNodes | None = None,
        *,
        keeps_volumes: bool = False,
    ) -> None:
        self._is_review = is_review_app(operations.memory, app)
        self._nodes = None if keeps_volumes and not self._is_review else nodes
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._app = app

    async def plan(self) -> AppRemoval:
        """Return what would be removed. Raises if the caller may not remove all of it."""
        await self._operations.barrier.wait()
        check_admitted(self._memory, self._app, CommandKind.REMOVAL)
        volumes = AppVolumes(self._memory, self._app)
        removal = await self._plan_objects(volumes)
        if self._nodes is not None:
            removal = await volumes.plan(self._nodes, removal)
            if self._is_review:  # it may have only its record, and the leader waits for nodes
                return replace(
                    removal,
                    volumes=(*removal.volumes, *removal.kept_volumes),
                    kept_volumes=(),
                    volume_notes={},
                    is_incomplete=False,
                    is_review=True,
                )
        has_objects = (
            removal.services or removal.versions or removal.objects or removal.kept_objects
        )
        has_settings = self._memory.keyed(AppSettings, self._app) and not removal.kept_settings
        if not (has_objects or has_settings or removal.volumes or removal.is_incomplete):
            raise _not_found(self._memory, self._app)
        return removal

    async def _plan_objects(self, volumes: AppVolumes) -> AppRemoval:
        view, app = self._memory, self._app
        services, versions = list(view.services_of_app(app)), read_history(view, app).versions
        keeps_settings = self._keeps_settings(volumes)
        objects = self._removable(volumes)
        secrets = [_description(item) for item in _objects(view, app) if item not in objects]
        unused = [item for item in objects if not _is_used_outside(view, app, item)]
        changes: list[Change] = [Delete(item) for item in (*services, *unused)]
        await self._operations.checks.admit([*changes, *self._recreations()])
        values = read_settings(view, self._operations.sealer, app).values
        variables = [counted(len(values), "stored variable")] if values else []
        return AppRemoval(
            services=tuple(sorted(short_name(service.spec) for service in services)),
            objects=(
                *sorted(map(_description, unused)),
                *(() if keeps_settings else variables),
            ),
            kept_settings=(*sorted(secrets), *variables) if keeps_settings else (),
            versions=len(versions),
            source_note=removal_note(view, app),
            kept_objects=tuple(
                sorted(_description(item) for item in objects if item not in unused)
            ),
            kept_volumes=(*volumes.names, *sorted(volumes.anonymous)),
            volume_notes=volumes.anonymous,
            kept_reviews=tuple(review.own_name for review in reviews_of(view, app)),
            kept_others=()
            if self._is_review
            else tuple(kept_others(view, self._operations.sealer, app)),
            warnings=(
                *(risk.message for risk in stop_risks(view, services)),
                *lost_peer_warnings(view, app),
            ),
        )

    def _keeps_settings(self, volumes: AppVolumes) -> bool:
        keeps_data = self._nodes is None and not self._is_review
        return keeps_data and kept_settings.are_needed(
            self._memory, self._operations.sealer, self._app, volumes
        )

    def _removable(self, volumes: AppVolumes) -> list[_Shared]:
        """Return the app's networks, secrets and configs, except secrets kept for its data."""
        objects = _objects(self._memory, self._app)
        if not self._keeps_settings(volumes):
            return objects
        kept = kept_settings.secret_ids(self._memory, self._operations.sealer, self._app)
        return [item for item in objects if item.id not in kept]

    def _recreations(self) -> Iterator[Change]:
        """Yield hypothetical service creations, to authorize deleting their history."""
        if not caller_is_limited() or self._memory.services_of_app(self._app):
            return
        now = self._clock.now()
        for version in stored_versions(self._memory, self._app)[-1:]:
            for spec in version.services.values():
                identity = ServiceID(self._operations.ids.new())
                yield Create(Service(id=identity, created_at=now, updated_at=now, spec=spec))

    async def remove(self, agreed: Collection[str] | None = None) -> AppRemoval:
        """Remove the app, and return what was removed and what was kept.

        `agreed` are the volumes of the plan that the owner has seen, if any.
        """
        removal, operations = await self.plan(), self._operations
        removed = {service.id for service in self._memory.services_of_app(self._app)}
        if clients := self._clients():
            stop = Stop(operations, self._clock, self._app, clients, timedelta(), removes=True)
            await stop.run(self._log_failure)
            removal = await self.plan()  # the stop may have taken minutes
        if agreed is not None and (new := set(removal.volumes).difference(agreed)):
            raise Conflict(
                f"app {self._app} was not removed, because it has got volume {min(new)}"
                " meanwhile. Some of its services may be stopped: run the command again"
            )
        volumes = AppVolumes(self._memory, self._app)
        stop_times = [
            stop_time(self._memory, s.spec) for s in self._memory.services_of_app(self._app)
        ]
        if self._nodes is None and not self._is_review:
            # This has its own transaction, because a full store accepts only deletions.
            await AppRecords(operations, self._clock, self._app).write(
                lambda: remembering_images(
                    self._memory, operations.sealer, self._app, self._clock.now()
                )
            )
        # This aborts a deploy in progress.
        await operations.writer.write(partial(self._history_deletion, volumes))
        while batch := await operations.writer.write(self._service_deletion):
            removed.update(batch)
        # Networks come last: a full store refuses to mark them, and the others free room.
        for item in sorted(
            self._removable(volumes), key=lambda item: isinstance(item, Network)
        ):
            if isinstance(item, Network):
                await operations.networks.remove_if_unused(item.id)
            else:
                await operations.writer.write(partial(self._payload_deletion, item))
        await operations.writer.record("app", "remove", self._app)
        stopped = partial(_have_stopped, self._memory, removed)
        extra = max(stop_times).total_seconds() if self._nodes and stop_times else 0
        has_stopped = await wait_until(self._memory, stopped, STOP_SECONDS + extra)
        if self._nodes is not None:
            removal = await volumes.remove(self._nodes, removal)
            if removal.volumes:
                detail = ", ".join(removal.volumes)
                await operations.writer.record("app", "remove volumes", self._app, detail)
        missed = unconfirmed_stop(self._memory, _tasks_of(self._memory, self._app))
        return replace(removal, is_stopping=bool(missed) or not has_stopped, unconfirmed=missed)

    def _clients(self) -> list[str]:
        """Return the services to stop first, so that they still reach their dependencies.

        A stop, unlike a deletion, leaves the order stored for a repeated request.
        """
        view = self._memory
        if self._is_review:
            return []
        waits = dependencies(view, self._app)
        return [
            short_name(s.spec) for s in view.services_of_app(self._app) if waits[s.spec.name]
        ]

    async def _log_failure(self, event: DeployEvent) -> None:
        """The removal goes on after a failed stop, and reports the tasks that remain."""
        if event.verdict is not None and not event.verdict.succeeded:
            _log.warning(
                "app is removed unordered", app=self._app, reason=event.verdict.summary
            )

    def _history_deletion(self, volumes: AppVolumes) -> tuple[Group, None]:
        view, app = self._memory, self._app
        kinds = kinds_of(Owner.APP, Lifetime.HISTORY, Lifetime.OWNER)
        if not known_volumes(view, app):
            kinds += kinds_of(Owner.APP, Lifetime.BIND_VOLUMES)
        changes = volumes.record_changes(self._clock.now())
        if self._keeps_settings(volumes):
            changes += kept_settings.holding(view, app, self._clock.now())
        else:
            kinds += kinds_of(Owner.APP, Lifetime.DATA)
        changes += tuple(map(Delete, records_of(view, kinds, app)))
        if self._nodes is not None:  # its volumes are deleted
            changes += delete(view, Migrations, app)
            changes += delete(view, RemovedImages, app)
        if view.keyed(AppPlacement, app) is None:  # otherwise it lasts as long as the pins
            changes += tuple(delete(view, AppDockerenv, app))
        return Group(changes, f"app {app} removed"), None

    def _service_deletion(self) -> tuple[Group, list[ServiceID]]:
        everything = self._memory.services()  # with those of one-off tasks
        services = [s for s in everything if app_of(s.spec.labels) == self._app][:_BATCH]
        changes: list[Change] = [Delete(service) for service in services]
        for service in services if self._nodes is None else ():
            changes += keeping_anonymous_volumes(self._memory, service, self._clock.now())
        group = Group(tuple(changes), f"app {self._app} removed")
        return group, [service.id for service in services]

    def _payload_deletion(self, payload: Secret | Config) -> tuple[Group, None]:
        present = self._memory.find(payload.id)
        if present is None or _is_used_outside(self._memory, self._app, payload):
            return Group(()), None
        return Group((Delete(present),), f"app {self._app} removed"), None


def removal_wait(view: View, app: str) -> RemovalWait:
    """Return what keeps the app's tasks from stopping, also after its services are gone."""
    tasks = [
        task for task in _tasks_of(view, app) if stopping(task) and not unreachable(view, task)
    ]
    names = first_names(sorted({short_name(task.service_spec) for task in tasks}), _NAMED)
    reason, advice = wait_for_stop(view, tasks)
    return RemovalWait(reason=reason and f"{names}: {reason}", advice=advice)


def _tasks_of(view: View, app: str) -> Iterator[Task]:
    return (task for task in view.tasks() if app_of(task.service_spec.labels) == app)


def _not_found(view: View, app: str) -> NotFound:
    if view.keyed(AppSettings, app) is not None:
        return NotFound(
            f"app {app} not found: only its data, variables and secrets were kept."
            f" `shoal rm {quote(app)} --volumes` deletes those values and its named volumes"
            " for good"
        )
    service = view.service_named(app)
    if service is None or not caller_sees(owner := app_of(service.spec.labels)):
        return NotFound(f"app {app} not found")
    if owner:
        return NotFound(f"app {app} not found: that is a service of app {owner}")
    return NotFound(
        f"app {app} not found: that is a service, which `docker service rm` removes"
    )


def _objects(view: View, app: str) -> list[_Shared]:
    payloads: list[Secret | Config] = [
        *visible_payloads(view.secrets()),
        *visible_payloads(view.configs()),
    ]
    return [
        *(network for network in visible_networks(view) if app_of(network.spec.labels) == app),
        *(payload for payload in payloads if app_of(payload.labels) == app),
    ]


def _is_used_outside(view: View, app: str, item: _Shared) -> bool:
    if not isinstance(item, Network):
        return any(
            item.id in secret_and_config_ids(service.spec.task_template)
            for service in view.services()
            if app_of(service.spec.labels) != app
        )
    services, tasks = users_of(view, item)
    return any(app_of(service.spec.labels) != app for service in services) or any(
        task.attached is not None or app_of(task.service_spec.labels) != app for task in tasks
    )


def _description(item: _Shared) -> str:
    return f"{type(item).__name__.lower()} {item.name}"


def _have_stopped(view: View, services: set[ServiceID]) -> bool:
    return all(
        task.ended or task.node_id is None or unreachable(view, task)
        for service in services
        for task in view.tasks_of_service(service)
    )
