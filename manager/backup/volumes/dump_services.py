"""Finds the services that dump a volume's database, and the one that loads a dump. Pure."""

import posixpath
from collections.abc import Iterator

from msgspec.structs import replace

from manager.dispatcher.assignments.builder import DecryptedSecrets, TaskAssignments
from manager.orchestration.scheduler.volume_holds import users_of
from manager.state.view import View, adopted_volumes
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.backups.volume_jobs import DumpLoader, DumpSource
from shoal.model.defaults import is_job
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node, Service, Task
from shoal.model.run_options import run_options
from shoal.model.services.task_context import context_of
from shoal.model.services.template import expand
from shoal.model.shoal_labels import LOAD_COMMAND
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.volumes.dump_settings import DumpSettings
from shoal.model.volumes.snapshot_content import DumpFormat, SnapshotContent

_MAX_SLOTS = 100


def dump_sources(view: View, node: NodeID, volume: str) -> tuple[DumpSource, ...]:
    """Return the tasks on a node that may dump a volume."""
    return tuple(
        DumpSource(
            task_id=task.id,
            service=short_name(task.service_spec),
            settings=DumpSettings.of(_labelled_spec(view, task).labels),
        )
        for task in users_of(view, (volume,), node)
        if not is_job(task.service_spec)
    )


def _labelled_spec(view: View, task: Task) -> ServiceSpec:
    """Return the spec whose labels apply to a task; a new label restarts no task.

    An outdated task keeps its own labels: it may have privileges that the service has given
    up, and a deployer's command must not run with them.
    """
    service, own = view.service(task.service_id), task.service_spec
    if service is None or service.spec.task_template != own.task_template:
        return own
    return service.spec if run_options(service.spec.labels) == run_options(own.labels) else own


def dump_loader(
    view: View, node: Node, volume: str, content: SnapshotContent, secrets: DecryptedSecrets
) -> DumpLoader:
    """Return the service that loads a dump into a volume, with its secrets and configs."""
    task, path = _choose(list(_writers(view, node, volume)), volume, content)
    settings = DumpSettings.of(task.service_spec.labels)
    if content.format is DumpFormat.CUSTOM and not settings.load:
        raise FailedPrecondition(
            f"the backup of volume {volume} is the output of a dump command: give service"
            f" {short_name(task.service_spec)} the label {LOAD_COMMAND} with a command that"
            " loads it"
        )
    assigned, resolved = TaskAssignments().of(view, task, node, secrets, drained=False)
    if content.format is DumpFormat.POSTGRES and _copies_a_primary(assigned.container, content):
        assigned = replace(assigned, container=replace(assigned.container, command=(), args=()))
    return DumpLoader(
        task=assigned,
        service=short_name(task.service_spec),
        path=path,
        secrets=resolved.secrets,
        configs=resolved.configs,
        settings=settings,
    )


def _copies_a_primary(container: ContainerSpec, content: SnapshotContent) -> bool:
    """Whether a service starts PostgreSQL with a script that needs its primary."""
    first = next(iter(container.args), "postgres")
    is_script = bool(container.command) or not (first == "postgres" or first.startswith("-"))
    words = (*container.command, *container.args)
    return is_script and (content.is_standby or any("pg_basebackup" in word for word in words))


def _choose(
    writers: list[tuple[Task, str]], volume: str, content: SnapshotContent
) -> tuple[Task, str]:
    if not writers:
        raise FailedPrecondition(
            f"the backup of volume {volume} is a dump, which only its database can load: deploy"
            " the app first, then restore it"
        )
    named = [w for w in writers if short_name(w[0].service_spec) == content.dumped_by]
    labelled = [w for w in named or writers if LOAD_COMMAND in w[0].service_spec.labels]
    if len(found := labelled or named or writers) > 1:
        raise FailedPrecondition(
            f"{len(found)} services write to volume {volume}, and it is unclear which one is to"
            " load the dump: mount the volume read-only in the others"
        )
    return found[0]


def _writers(view: View, node: Node, volume: str) -> Iterator[tuple[Task, str]]:
    """Yield a new task of each service that would write to the volume, and the mount path."""
    for service in view.services():
        container = service.spec.task_template.container_spec
        if container is None or is_job(service.spec):
            continue
        adopted = adopted_volumes(view, service)
        anonymous = {name: path for path, name in adopted.names.items()} if adopted else {}
        for task in _new_tasks(service, node):
            paths = (
                mount.target
                for mount in container.mounts
                if mount.type == "volume" and not mount.read_only
                if expand(mount.source, context_of(task, node)) == volume
            )
            if path := next(paths, anonymous.get(volume)):
                yield task, posixpath.normpath(path)
                break


def _new_tasks(service: Service, node: Node) -> Iterator[Task]:
    """Yield a task for each slot, since a volume's name may contain the slot."""
    task = Task(
        id=TaskID("restore"),
        created_at=service.created_at,
        service_id=service.id,
        spec_version=0,
        service_spec=service.spec,
        node_id=node.id,
    )
    if service.spec.mode.replicated is None:
        yield task
        return
    for slot in range(1, min(most_replicas(service.spec) or 1, _MAX_SLOTS) + 1):
        yield replace(task, slot=slot)
