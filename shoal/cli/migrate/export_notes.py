"""Names what a stack file lacks, or what a Swarm does differently with it. Pure."""

from collections.abc import Iterator, Mapping, Set

import msgspec
from msgspec import Struct

from shoal.cli.migrate.inventory import (
    Inventory,
    Service,
    container_of,
    has_ended,
    placement_of,
)
from shoal.cli.migrate.survey import Volume
from shoal.model import shoal_labels
from shoal.model.apps.files.project_binds import bind_path, is_uploaded
from shoal.model.apps.members.label import CLUSTER_LABEL
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.settings import SCALE_LABEL
from shoal.model.canary.settings import PREFIX as RELEASE_PREFIX
from shoal.model.defaults import is_global, is_job, job_size, restart_rule
from shoal.model.services import constraints
from shoal.model.services.endpoint_options import has_endpoint_options
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import RestartCondition
from shoal.model.volumes.data_mounts import data_paths
from shoal.model.volumes.local_volumes import local_volumes, volume_mounts

MOUNT_TYPES = ("volume", "bind", "tmpfs")
_SHOAL_LABELS = (shoal_labels.PREFIX, SCALE_LABEL, RELEASE_PREFIX, CLUSTER_LABEL)
_WITHOUT_KEY = {
    "ContainerSpec.Privileges.CredentialSpec": "its credential spec",
    "ContainerSpec.Privileges.SELinuxContext": "its SELinux context",
    "ContainerSpec.Privileges.Seccomp.Profile": "its seccomp profile",
    "ContainerSpec.Mounts.BindOptions.NonRecursive": "bind-recursive",
    "ContainerSpec.Mounts.BindOptions.ReadOnlyNonRecursive": "bind-recursive",
    "ContainerSpec.Mounts.BindOptions.ReadOnlyForceRecursive": "bind-recursive",
    "ContainerSpec.Mounts.TmpfsOptions.Options": "each tmpfs option other than the size",
    "Resources.SwapBytes": "its swap limit",
    "Resources.MemorySwappiness": "its swappiness",
    "Resources.Reservations.GenericResources.NamedResourceSpec": "its named generic resource",
}
"""The fields of a task template that no key of a stack file sets."""


class AppFacts(Struct, frozen=True, kw_only=True):
    """What a cluster knows about its services beyond their specs.

    Attributes:
        depends_on: by app, each service's dependencies.
        stopped: the IDs of the services that `shoal app stop` keeps without tasks.
        volumes: those of the connected node.
    """

    depends_on: Mapping[str, Mapping[str, Mapping[str, str]]] = {}
    stopped: Set[str] = frozenset()
    volumes: Mapping[str, Volume] = {}


def service_notes(cluster: Inventory, facts: AppFacts, service: Service) -> Iterator[str]:
    spec = service.spec
    for label in sorted({*spec.labels, *container_of(spec).labels} - {shoal_labels.ALIASES}):
        if label.startswith(_SHOAL_LABELS):
            yield f"the label {label} has no effect in the Swarm"
    if has_endpoint_options(spec):
        yield "fixed addresses and interface settings are left out: a Swarm has none"
    template = msgspec.to_builtins(spec.task_template)
    for path, name in _WITHOUT_KEY.items():
        if _is_set(template, path.split(".")):
            yield f"{name} is left out: a stack file has no key for it"
    if spec.mode.replicated_job and (size := job_size(spec)).concurrent < size.completions:
        yield f"all its {size.completions} tasks run at once, not {size.concurrent} at a time"
    for rule in constraints.parse_all(placement_of(spec).constraints):
        if rule.key.lower().startswith(("node.labels.", "engine.labels.")):
            yield f"its constraint needs {rule.key} on the Swarm's nodes: set that label"
    yield from _mount_notes(spec)
    yield from _data_notes(cluster, facts, spec)
    if local_volumes(spec) and not (is_global(spec) or placement_of(spec).constraints):
        yield "a Swarm does not keep it on the node of its volumes: add a constraint"
    yield from _start_notes(cluster, facts, service)


def _is_set(value: object, path: list[str]) -> bool:
    if isinstance(value, list | tuple) and path:
        return any(_is_set(item, path) for item in value)
    if not path:
        return bool(value) or type(value) is int
    return isinstance(value, dict) and _is_set(value.get(path[0]), path[1:])


def _start_notes(cluster: Inventory, facts: AppFacts, service: Service) -> Iterator[str]:
    spec = service.spec
    if waits := facts.depends_on.get(app_of(spec.labels), {}).get(spec.name):
        advice = "it must retry until they are ready"
        if restart_rule(spec).condition is RestartCondition.NONE:
            advice = "it gets only one attempt, so give it the restart condition on-failure"
        yield (
            "depends_on is left out: a Swarm starts it at the same time as"
            f" {', '.join(sorted(waits))}, and {advice}"
        )
    if service.id in facts.stopped:
        yield "it is stopped here, but starts when the file is deployed"
    if is_job(spec):
        yield "a job runs when it is deployed, and the docker CLI 20.10 deploys none"
    elif has_ended(cluster, service):
        yield "it has ended here, but runs again when the file is deployed"


def _data_notes(cluster: Inventory, facts: AppFacts, spec: ServiceSpec) -> Iterator[str]:
    for mount in volume_mounts(spec):
        options, known = mount.volume_options, facts.volumes.get(mount.source)
        driver = options and options.driver_config
        if driver and (driver.name or driver.options):
            known = Volume(
                name=mount.source, driver=driver.name or "local", options=driver.options
            )
        for label in sorted(options.labels if options else ()):
            if label.startswith(shoal_labels.PREFIX):
                yield f"the label {label} of volume {mount.source} has no effect in the Swarm"
        if known and known.driver != "local":
            yield f"volume {mount.source} needs the plugin {known.driver} on the Swarm's nodes"
        elif known and not known.is_directory:
            yield f"the Swarm's nodes must be able to mount the device of volume {mount.source}"
        else:
            yield f"the files of volume {mount.source} are not in the export"
        # Another node may have a volume of the same name with other options.
        is_unknown = known is None or (known.is_directory and len(cluster.nodes) > 1)
        if is_unknown and not (options and app_of(options.labels)):
            yield (
                f"volume {mount.source} is external, and its options are unknown here. If it"
                " mounts a share or uses a plugin, create it with the same driver and options"
                " on the Swarm's nodes, or it starts empty: see `docker volume inspect` on its"
                " node"
            )
    binds = (mount for mount in container_of(spec).mounts if (mount.type or "bind") == "bind")
    for path in data_paths(mount.source for mount in binds):
        yield f"the host path {path} is not in the export: the Swarm's nodes need it"


def _mount_notes(spec: ServiceSpec) -> Iterator[str]:
    for mount in container_of(spec).mounts:
        if is_uploaded(mount.source):
            yield (
                f"the project's files at {mount.target} are left out: copy them to the Swarm's"
                " nodes and bind them, or add them to the image"
            )
        elif (mount.type or "bind") not in MOUNT_TYPES:
            yield f"the {mount.type} mount at {mount.target} is left out"
        elif bind_path(mount) and mount.volume_options and mount.volume_options.subpath:
            yield (
                f"{mount.target} must show only {mount.volume_options.subpath} of volume"
                f" {mount.source}, but the file mounts all of it: change that before you deploy"
            )
