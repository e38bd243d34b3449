"""Compares the mounts and devices of a spec with grants. Pure."""

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from shoal.model.apps.files.project_binds import bind_path, seed_images
from shoal.model.container import BindOptions, HostConfig, Mount
from shoal.model.defaults import mounts_in
from shoal.model.errors import InvalidArgument
from shoal.model.git.grant_names import checked_grant
from shoal.model.git.grants import READ_ONLY, WRITABLE, Grant, GrantKind
from shoal.model.run_options import PREFIX, join_values, split_values, with_run_options
from shoal.model.spec.service import ServiceSpec

_DEVICES = f"{PREFIX}device"


def needs_of(spec: ServiceSpec) -> Iterator[Grant]:
    """Yield the least grant for each host path, named volume and device that can have one."""
    return filter(None, (*map(_of_mount, mounts_in(spec)), *map(_of_device, _devices(spec))))


def without_granted(
    spec: ServiceSpec, grants: Collection[Grant], running: Iterable[ServiceSpec]
) -> ServiceSpec:
    """Return the spec without what the grants cover, for the checks of any deployer's spec.

    Driver options can name any host path, so they pass only as a `running` spec has them.
    """
    if not grants or (container := spec.task_template.container_spec) is None:
        return spec

    def is_granted(need: Grant | None) -> bool:
        return need is not None and any(grant.covers(need) for grant in grants)

    known = [None, *(_driver_options(mount) for other in running for mount in mounts_in(other))]
    mounts = tuple(
        mount
        for mount in container.mounts
        if not (is_granted(_of_mount(mount)) and _driver_options(mount) in known)
    )
    labels = {name: value for name, value in spec.labels.items() if name != _DEVICES}
    if devices := [device for device in _devices(spec) if not is_granted(_of_device(device))]:
        labels[_DEVICES] = join_values(devices)
    template = replace(spec.task_template, container_spec=replace(container, mounts=mounts))
    return replace(spec, labels=labels, task_template=template)


def volumes_with_options(spec: ServiceSpec) -> set[str]:
    """Return the volumes to which a spec gives driver options."""
    return {mount.source for mount in mounts_in(spec) if _driver_options(mount)}


def _driver_options(mount: Mount) -> object:
    driver = mount.volume_options and mount.volume_options.driver_config
    return (mount.source, driver) if driver and driver.options else None


def _of_mount(mount: Mount) -> Grant | None:
    bind = mount.bind_options or BindOptions()
    if mount.type not in ("bind", "volume") or bind.propagation.endswith("shared"):
        return None
    is_seeded = bind_path(mount) or any(seed_images(mount))
    writes = not mount.read_only or bind.read_only_non_recursive or is_seeded
    kind = GrantKind.HOST_PATH if mount.type == "bind" else GrantKind.VOLUME
    return _grantable(kind, mount.source, WRITABLE if writes else READ_ONLY)


def _devices(spec: ServiceSpec) -> list[str]:
    return split_values(spec.labels[_DEVICES]) if _DEVICES in spec.labels else []


def _of_device(text: str) -> Grant | None:
    for device in with_run_options(HostConfig(), {"device": join_values([text])}).devices:
        return _grantable(GrantKind.DEVICE, device.path_on_host, device.cgroup_permissions)
    return _grantable(GrantKind.DEVICE, text.strip(), "")


def _grantable(kind: GrantKind, name: str, mode: str) -> Grant | None:
    try:
        return checked_grant(Grant(kind=kind, name=name, mode=mode))
    except InvalidArgument:
        return None
