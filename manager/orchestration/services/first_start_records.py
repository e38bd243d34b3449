"""Keeps each app's `FirstStarts` and `Migrations`. Pure.

Keyed by app. A service stays in `FirstStarts` until its tasks have been ready. A rollout's
services are entered with its plan. Those of an app whose data was restored or removed are
entered here.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.tasks.clock_skew import last_change_of
from manager.orchestration.tasks.readiness import (
    IN_PROGRESS,
    PAUSED,
    readiness_of,
    update_state,
)
from manager.state.app_policies.begun_migrations import (
    finished_migrations,
    migrations_of,
    new_migrations,
    without_volumes,
)
from manager.state.app_policies.restores import is_being_restored
from manager.state.app_policies.service_data import has_data, is_data_gone
from manager.state.app_policies.waiting_replicas import is_absent
from manager.state.keyed_changes import delete, edit
from manager.state.serving import is_deployed_app, is_up
from manager.state.view import View
from shoal.model.apps.first_starts import FirstStart, FirstStarts, Migration, Migrations
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.changes import Change, Decision, Group
from shoal.model.defaults import image_content, is_global, job_schedule, update_rule
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import EPOCH, Service
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.rollouts import UNWRITTEN, AppRollout, Phase
from shoal.model.states import TaskState, UpdateState
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import is_named_by_node
from shoal.model.volumes.locations import VolumeClaim

Starts = Mapping[str, FirstStart]
_MOST_OF_SERVICE, _MOST_OF_APP = 10, 200
"""Limits for `Migrations`. A few starts of a service say as much as all of them."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Enter the services of an app that gets other data, and remove those that were ready."""
    del ids
    starts, wake_at = _still_open(view, key, now)
    for service in view.services_of_app(key) if _has_other_data(view, key) else ():
        spec = service.spec
        if not (is_temporary(spec.labels) or job_schedule(spec)):
            earlier = starts.get(spec.name, FirstStart())
            images = tuple(sorted({image_content(spec), *earlier.images}))
            starts[spec.name] = FirstStart(
                has_new_data=True, images=images, built=earlier.built
            )
    for entry in finished_migrations(view, key):
        if (start := starts.get(entry.service)) is not None:
            finished = {**start.finished, entry.place: entry.image}
            starts[entry.service] = replace(start, finished=finished)
    changes = (
        *_storing(view, key, starts, now),
        *_recording(view, key, _begun(view, key), now),
    )
    groups = (Group(changes, f"first starts of {key}"),) if changes else ()
    return Decision(groups=groups, wake_at=wake_at)


def entering(view: View, app: str, planned: Starts, now: datetime) -> tuple[Change, ...]:
    """Return the change that adds the first starts of a plan to those that are still open."""
    starts, _ = _still_open(view, app, now)
    for name, start in planned.items():
        earlier, service = starts.get(name, FirstStart()), view.service_named(name)
        earlier = FirstStart() if earlier.nodes else earlier  # it must not spread again
        present = {image_content(service.spec)} if service is not None else set()
        starts[name] = FirstStart(
            has_new_data=start.has_new_data or earlier.has_new_data,
            images=tuple(sorted(present.intersection(earlier.images).union(start.images))),
            built=tuple(sorted(present.intersection(earlier.built).union(start.built))),
        )
    return _storing(view, app, starts, now)


def _storing(view: View, app: str, starts: Starts, now: datetime) -> tuple[Change, ...]:
    if not starts:
        return delete(view, FirstStarts, app)
    return edit(view, FirstStarts, app, now, services=starts)


def _begun(view: View, app: str) -> list[Migration]:
    """Return the app's migrations: of a service's interrupted ones, the first and the last."""
    entries = migrations_of(view, app)
    if not view.services_of_app(app):  # a new app of this name gets no anonymous volume back
        entries = [e for e in entries if e.is_reported or any("/" in name for name in e.data)]
    interrupted = [entry for entry in entries if entry.is_interrupted]
    first = {entry.service: entry for entry in reversed(interrupted)}
    last = {entry.service: entry for entry in interrupted}
    kept, running = [], Counter[str]()
    for entry in (*entries, *new_migrations(view, app)):
        if not entry.is_interrupted:
            running[entry.service] += 1
            kept += [entry] if running[entry.service] <= _MOST_OF_SERVICE else []
        elif entry in (first[entry.service], last[entry.service]):
            kept.append(entry)
    return kept[-_MOST_OF_APP:]


def accepting(
    view: View, app: str, services: Collection[str], now: datetime
) -> tuple[Change, ...]:
    """Return the change that ends the warnings about these services' interrupted starts.

    The entries stay, because without them Shoal would roll back a service that awaits its node.
    """
    entries = [
        replace(e, is_accepted=True) if e.is_interrupted and e.service in services else e
        for e in migrations_of(view, app)
    ]
    return _recording(view, app, entries, now)


def restoring(view: View, volumes: Collection[str], now: datetime) -> tuple[Change, ...]:
    """Return the changes that take volumes out of the record, as they were restored one by one.

    A start is forgotten with its last volume, because nothing tells to which it has written.
    """
    changes: tuple[Change, ...] = ()
    for record in view.all_keyed(Migrations):
        entries = (without_volumes(entry, volumes) for entry in record.begun)
        kept = [entry for entry in entries if entry.data]
        changes += _recording(view, record.id.partition("/")[2], kept, now)
    return changes


def _recording(
    view: View, app: str, begun: Sequence[Migration], now: datetime
) -> tuple[Change, ...]:
    if not begun:
        return delete(view, Migrations, app)
    return edit(view, Migrations, app, now, begun=tuple(begun))


def _has_other_data(view: View, app: str) -> bool:
    """Whether the app's data is being restored, or a volume of it is gone.

    Such data may need an import or a recovery, or be older than the release and get migrated.
    """
    is_other = is_being_restored(view, app) or any(
        _lacks_volume(view, service) for service in view.services_of_app(app)
    )
    return is_other and is_deployed_app(view, app)


def _lacks_volume(view: View, service: Service) -> bool:
    """Whether no task runs, and a volume is gone from all nodes on which the service had it."""
    is_gone: dict[str, bool] = {}
    for claim in view.all_keyed(VolumeClaim, service.spec.name):
        is_gone[claim.volume] = is_data_gone(view, claim) and is_gone.get(claim.volume, True)
    if not any(is_gone.values()) or any(map(is_up, view.tasks_of_service(service.id))):
        return False
    volumes = (storage.source for storage in data_mounts(service.spec).values())
    return any(
        is_gone.get(name) and not is_named_by_node(name)
        for name in volumes
        if view.keyed(ReplicatedVolume, name) is None
    )


def _still_open(
    view: View, app: str, now: datetime
) -> tuple[dict[str, FirstStart], datetime | None]:
    """Return the stored first starts that go on, and when one of them ends without an event."""
    record, rollout = view.keyed(FirstStarts, app), view.keyed(AppRollout, app)
    steps = rollout.services if rollout is not None and rollout.is_running else {}
    starts: dict[str, FirstStart] = {}
    ends: list[datetime] = []
    for name, start in record.services.items() if record is not None else ():
        if name in steps and steps[name].now.phase in (*UNWRITTEN, Phase.REMOVING):
            starts[name] = start
        elif (service := view.service_named(name)) is not None:
            if image_content(service.spec) not in start.images:
                start = replace(start, images=())
            if image_content(service.spec) not in start.built:
                start = replace(start, built=())
            end = _proven_at(view, service, now)
            if not (start.has_new_data or start.images or start.built):
                continue
            if end is None or end > now:
                starts[name] = start
                ends += filter(None, [end])
            elif nodes := _late_nodes(view, service, start):
                starts[name] = replace(start, nodes=nodes)
    return starts, min(ends, default=None)


def _late_nodes(view: View, service: Service, start: FirstStart) -> tuple[NodeID, ...]:
    """Return the nodes whose own data has yet to get the first start that the others had."""
    if not has_data(view, service):
        return ()
    tasks = readiness_of(view, service)
    if not (tasks.coming or is_global(service.spec)):
        return ()
    served = {task.node_id for task in tasks.running}
    return tuple(
        sorted(
            node.id
            for node in view.nodes()
            if node.id not in served and (node.id in start.nodes or is_absent(view, node))
        )
    )


def _proven_at(view: View, service: Service, now: datetime) -> datetime | None:
    """Return when all of a service's tasks that have a node have run for the monitor period."""
    state = update_state(service)
    if state in (*IN_PROGRESS, *PAUSED):
        return None
    tasks = readiness_of(view, service)
    is_starting = any(task.status.state >= TaskState.ASSIGNED for task in tasks.coming)
    if not tasks.ready or is_starting:
        return None
    if state is UpdateState.COMPLETED:
        return now
    last_start = max((last_change_of(task, now) for task in tasks.running), default=EPOCH)
    return last_start + update_rule(service.spec).monitor
