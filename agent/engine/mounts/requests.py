"""Parse `-v`, `--mount`, `--tmpfs` and an image's volumes into mount points. Pure.

Formats and error messages are Docker's. `agent.volumes.local_driver` decides which directory a
named volume has. Whether a source exists on the host is checked by `mount_points`.
"""

import posixpath
from collections.abc import Mapping

import msgspec

from agent.engine.records import MountPoint, TmpfsMount
from shoal.model.container import BindOptions, ContainerConfig, HostConfig, Mount
from shoal.model.errors import InvalidArgument
from shoal.model.validate.mounts import PROPAGATIONS

_MODE_GROUPS = (
    {"ro", "rw"},
    {"z", "Z"},
    {"nocopy"},
    {"cached", "delegated", "consistent"},
    set(PROPAGATIONS),
)
"""Options after the second colon of `-v`; at most one of each set is allowed."""


class RequestedMount(msgspec.Struct, frozen=True, kw_only=True):
    """A requested mount. A bind has a source, a volume has a name (empty for an anonymous one).

    Attributes:
        create_source: create a missing source directory, as `-v` does and `--mount` does not.
        explicit: requested by `-v` or `--mount`, not only declared as a volume of the image.
    """

    type: str
    destination: str
    source: str = ""
    name: str = ""
    read_only: bool = False
    mode: str = ""
    propagation: str = ""
    create_source: bool = False
    explicit: bool = True
    no_copy: bool = False
    subpath: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    driver: str = ""
    options: tuple[tuple[str, str], ...] = ()


def requested_mounts(config: ContainerConfig, host: HostConfig) -> list[RequestedMount]:
    """Return all binds, volumes and image mounts of a container, at most one for a destination.

    `--mount` and `-v` take precedence over the image's volumes.
    """
    found: dict[str, RequestedMount] = {}
    requested = [
        msgspec.structs.replace(_bind(text), driver=host.volume_driver)
        for text in host.binds or ()
    ]
    requested += [_mount(mount) for mount in host.mounts if mount.type != "tmpfs"]
    for request in requested:
        if request.destination in found:
            raise InvalidArgument(f"Duplicate mount point: {request.destination}")
        found[request.destination] = request
    for destination in config.volumes or ():
        # Images use `VOLUME data`, or `VOLUME ['/data']`, which is not JSON and so is a plain
        # name.
        clean = _clean_destination(f"/{destination}", destination)
        found.setdefault(
            clean,
            RequestedMount(
                type="volume", destination=clean, explicit=False, driver=host.volume_driver
            ),
        )
    return list(found.values())


def tmpfs(host: HostConfig) -> tuple[TmpfsMount, ...]:
    """Return all tmpfs mounts of a container."""
    found = [
        TmpfsMount(destination=_clean_destination(path, path), options=_options(options))
        for path, options in host.tmpfs.items()
    ]
    found += [_tmpfs_mount(mount) for mount in host.mounts if mount.type == "tmpfs"]
    return tuple(found)


def bind_options(host: HostConfig) -> Mapping[str, BindOptions]:
    """Return the bind options of `--mount`, by destination."""
    return {
        posixpath.normpath(mount.target): mount.bind_options
        for mount in host.mounts
        if mount.bind_options is not None
    }


def mount_point(requested: RequestedMount, source: str, name: str) -> MountPoint:
    """Return the mount point of a request whose source directory is known."""
    if requested.type == "bind":
        return MountPoint(
            type="bind",
            source=source,
            destination=requested.destination,
            mode=requested.mode,
            rw=not requested.read_only,
            propagation=requested.propagation or "rprivate",
        )
    return MountPoint(
        type="volume",
        name=name,
        source=source,
        destination=requested.destination,
        driver="local",
        mode=requested.mode or "z",
        rw=not requested.read_only,
        propagation=requested.propagation,
        subpath=requested.subpath,
    )


def _bind(text: str) -> RequestedMount:
    parts = text.split(":")
    if len(parts) > 3 or not all(parts[:2]):
        raise InvalidArgument(
            f"invalid volume specification: '{text}'", field="HostConfig.Binds"
        )
    if len(parts) == 1:
        return RequestedMount(type="volume", destination=_clean_destination(text, text))
    source, target = parts[0], _clean_destination(parts[1], text)
    modes = parts[2].split(",") if len(parts) == 3 and parts[2] else []
    counts = [sum(mode in kind for mode in modes) for kind in _MODE_GROUPS]
    if max(counts) > 1 or sum(counts) < len(modes):
        raise InvalidArgument(f"invalid mode: {parts[2]}", field="HostConfig.Binds")
    is_path = source.startswith("/")
    propagation = next((mode for mode in modes if mode in PROPAGATIONS), "")
    if propagation and not is_path:
        raise InvalidArgument(
            f"invalid volume specification: '{text}': invalid mount config for type \"volume\":"
            f" propagation is for directories of the host: {propagation}",
            field="HostConfig.Binds",
        )
    if is_path and "nocopy" in modes:
        raise InvalidArgument(f"invalid mode: {parts[2]}", field="HostConfig.Binds")
    return RequestedMount(
        type="bind" if is_path else "volume",
        destination=target,
        source=posixpath.normpath(source) if is_path else "",
        name="" if is_path else source,
        read_only="ro" in modes,
        mode=",".join(modes),
        propagation=propagation,
        create_source=is_path,
        no_copy="nocopy" in modes,
    )


def _mount(mount: Mount) -> RequestedMount:
    target = _clean_destination(mount.target, mount.target or "")
    if mount.type == "bind":
        bind = mount.bind_options
        return RequestedMount(
            type="bind",
            destination=target,
            source=posixpath.normpath(mount.source),
            read_only=mount.read_only,
            propagation=bind.propagation if bind else "",
            create_source=bool(bind and bind.create_mountpoint),
        )
    if mount.type == "image":
        options = mount.image_options
        return RequestedMount(
            type="image",
            destination=target,
            source=mount.source,
            read_only=True,
            subpath=options.subpath if options else "",
        )
    volume = mount.volume_options
    driver = volume.driver_config if volume else None
    return RequestedMount(
        type="volume",
        destination=target,
        name=mount.source,
        read_only=mount.read_only,
        no_copy=bool(volume and volume.no_copy),
        subpath=volume.subpath if volume else "",
        labels=tuple(volume.labels.items()) if volume else (),
        driver=driver.name if driver else "",
        options=tuple(driver.options.items()) if driver else (),
    )


def _tmpfs_mount(mount: Mount) -> TmpfsMount:
    options: list[str] = ["ro"] if mount.read_only else []
    if mount.tmpfs_options is not None:
        options += mount.tmpfs_options.mount_options()
    return TmpfsMount(
        destination=_clean_destination(mount.target, mount.target), options=tuple(options)
    )


def _options(text: str) -> tuple[str, ...]:
    return tuple(option for option in text.split(",") if option not in ("", "defaults"))


def _clean_destination(path: str, spec: str) -> str:
    if not path.startswith("/"):
        raise InvalidArgument(
            f"invalid volume specification: '{spec}': invalid mount config for type"
            f" \"volume\": invalid mount path: '{path}' mount path must be absolute"
        )
    clean = posixpath.normpath("/" + path.lstrip("/"))
    if clean == "/":
        raise InvalidArgument(
            f"invalid volume specification: '{spec}': invalid specification: destination"
            " can't be '/'"
        )
    return clean
