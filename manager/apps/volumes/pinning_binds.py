"""Writable binds that pin a service which may only read them, and their change to `:ro`. Pure.

A lost node cannot say whether the app wrote to a volume, so only the user may leave it behind.
"""

from collections.abc import Iterable, Iterator, Mapping

from manager.apps.compose.app_spec import AppService, AppSpec, ProjectBind
from manager.apps.volumes.bind_contents import Root
from manager.apps.volumes.bind_layout import overlap
from manager.apps.volumes.bind_mounts import seeds_of
from manager.apps.volumes.bind_volumes import bind_volumes, nodes_with
from manager.apps.volumes.seed_states import VolumeState
from manager.apps.volumes.writable_bind_advice import is_data_file
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.state.view import View, primary_of
from shoal.model.apps.files.bind_records import BindVolume
from shoal.model.apps.files.project_binds import bind_path, is_data_image
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.defaults import Mode, mode_of, mounts_in
from shoal.model.shoal_labels import PIN_VOLUMES, SHARE_VOLUMES, is_on
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import local_volumes


def pin_warnings(
    view: View, services: Iterable[AppService], roots: Mapping[str, Root]
) -> Iterator[str]:
    """Warn about replicas that are on one node only for files that they have not written."""
    for service in services:
        spec = service.spec
        by_volume = {volume: path for path, volume in bind_volumes([spec]).items()}
        paths = [by_volume.get(volume, "") for volume in local_volumes(spec)]
        if not paths or not all(path and _may_be_settings(view, roots[path]) for path in paths):
            continue
        if _shares_one_node(spec) and any(not bind.read_only for bind in service.binds):
            yield (
                f"service {short_name(spec)}: all {most_replicas(spec)} replicas run on one"
                f" node, and stop with it, because they can write to {', '.join(paths)}. If the"
                " app only reads there, add :ro in the Compose file"
            )


def _may_be_settings(view: View, root: Root) -> bool:
    if root.volume is None or primary_of(view, root.volume.name) is not None:
        return False
    has_files = any(content.files for content in root.contents)
    return has_files and not root.state.is_written and not is_data_image(root.images.untracked)


def _shares_one_node(spec: ServiceSpec) -> bool:
    placement = spec.task_template.placement
    ports = spec.endpoint_spec.ports if spec.endpoint_spec is not None else ()
    return (
        mode_of(spec) is Mode.REPLICATED
        and most_replicas(spec) > 1
        and is_on(spec.labels, PIN_VOLUMES, default=True)
        and is_on(spec.labels, SHARE_VOLUMES, default=True)
        and not (placement is not None and (placement.max_replicas or placement.preferences))
        and not any(port.publish_mode == "host" and port.published_port for port in ports)
    )


def left_paths(
    view: View, app: AppSpec, current: Mapping[str, ServiceSpec], kept: Mapping[str, BindVolume]
) -> set[str]:
    """Return the paths in `kept`, whose volumes may have app data, that get no volume even so.

    Either `:ro` is added while the volume's node is down, or an earlier deploy has done that:
    the node's return must not move the services back.
    """
    mounted = bind_volumes(current.values())
    binds = [
        (current.get(s.spec.name), bind) for s in app.services.values() for bind in s.binds
    ]
    left = set()
    for path, volume in kept.items():
        uses = [(spec, bind) for spec, bind in binds if overlap(bind.path, path)]
        if any(not bind.read_only for _, bind in uses):
            continue
        if path not in mounted:
            is_left = any(spec and has_copy(spec, bind) for spec, bind in uses)
        else:
            is_left = all(map(is_lost, nodes_with(view, volume.name))) and any(
                spec and can_write(spec, path) for spec, _ in uses
            )
        if is_left:
            left.add(path)
    return left


def can_write(spec: ServiceSpec, path: str) -> bool:
    return any(bind_path(mount) == path and not mount.read_only for mount in mounts_in(spec))


def has_copy(spec: ServiceSpec, bind: ProjectBind) -> bool:
    """Whether a service has a bind as an image or a config."""
    container = spec.task_template.container_spec
    targets = [mount.target for mount in mounts_in(spec) if mount.type == "image"]
    targets += (c.file.name for c in (container.configs if container else ()) if c.file)
    return bind.target in targets


def leaving_risks(
    current: Iterable[ServiceSpec],
    path: str,
    volume: str,
    state: VolumeState,
    *,
    is_written: bool,
) -> Iterator[RiskyChange]:
    """Yield the risk of leaving a volume on a node that is down.

    With `:ro` the owner says that the app only reads, and removing it undoes the change. So
    the deploy stops only if the volume is known to have files that the project lacks.
    """
    if (writer := next((spec for spec in current if can_write(spec, path)), None)) is not None:
        seed = seeds_of([writer])[volume]
        has_data = is_written or is_data_file(path) or is_data_image(seed.untracked)
        has_data = has_data or not (seed.tracked or seed.untracked)
        lost = "the app's data" if has_data else "anything that the app wrote to them"
        text = (
            f"{path} now comes from the project, read-only. Volume {volume} stays on"
            f" {', '.join(state.silent)}, which is down, with the files of earlier deploys and"
            f" {lost}. To use it again, remove :ro once the node is back"
        )
        yield service_risk(RiskKind.VOLUME_DETACHED, writer, text, only_tells=not has_data)


def left_warnings(path: str, volume: str, state: VolumeState) -> Iterator[str]:
    """Warn once the node is back, if the app did write to the volume that was left there."""
    if nodes := sorted(node for node, copy in state.copies.items() if copy.is_written):
        yield (
            f"{path}: volume {volume} on {', '.join(nodes)} has what the app wrote there before"
            " the bind became read-only, and no service uses it. To use it again, remove :ro."
            f" To delete that data: shoal volume rm {volume}"
        )
