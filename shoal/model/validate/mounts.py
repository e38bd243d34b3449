"""Validate mounts, both those of services and those of `--mount`. Pure.

Error messages are Docker's. Host-specific checks, such as whether a source exists, run when the
container is created.
"""

import posixpath
from collections.abc import Iterator, Sequence

from shoal.model.apps.files.project_binds import PATH_LABEL, bind_path, is_uploaded, seed_images
from shoal.model.container import Mount
from shoal.model.validate.spec_errors import Wording

PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_TYPES = ("bind", "volume", "tmpfs", "image")
_UNSUPPORTED_TYPES = {
    "cluster": "cluster (CSI) volumes are not supported yet",
    "npipe": "mounts of type npipe are for Windows only",
}
_MAX_MODE = 0o7777


def check_mounts(mounts: Sequence[Mount], path: str, wording: Wording) -> None:
    """Refuse mounts that are invalid on any host. `path` is the field path of the list."""
    targets: set[str] = set()
    for position, mount in enumerate(mounts):
        below = f"{path}[{position}]"
        _check_mount(mount, below, wording)
        target = mount.target.rstrip("/")
        if target in targets:
            raise wording.invalid(f"{below}.Target", f"Duplicate mount point: {mount.target}")
        targets.add(target)


def _check_mount(mount: Mount, path: str, wording: Wording) -> None:
    if mount.type in _UNSUPPORTED_TYPES:
        raise wording.unimplemented(f"{path}.Type", _UNSUPPORTED_TYPES[mount.type])
    if mount.type not in _TYPES:
        raise wording.invalid(
            f"{path}.Type",
            f"mount type unknown: {mount.type!r} is not one of {', '.join(_TYPES)}",
        )
    for field, sentence in (*_path_faults(mount), *_option_faults(mount), *_seed_faults(mount)):
        raise wording.invalid(
            f"{path}.{field}", f'invalid mount config for type "{mount.type}": {sentence}'
        )


def _path_faults(mount: Mount) -> list[tuple[str, str]]:
    """Return what is wrong with source and target, as (field, sentence)."""
    found = []
    if not mount.target:
        found.append(("Target", "field Target must not be empty"))
    elif not mount.target.startswith("/"):
        sentence = f"invalid mount path: '{mount.target}' mount path must be absolute"
        found.append(("Target", sentence))
    elif not mount.target.strip("/"):
        found.append(("Target", "invalid specification: destination can't be '/'"))
    match mount.type:
        case "bind" | "image" if not mount.source:
            found.append(("Source", "field Source must not be empty"))
        case "bind" if not mount.source.startswith("/"):
            sentence = f"invalid mount path: '{mount.source}' mount path must be absolute"
            found.append(("Source", sentence))
        case "volume" if mount.source.startswith("/"):
            sentence = f"'{mount.source}' is a path, a volume has a name: use type bind"
            found.append(("Source", sentence))
        case "tmpfs" if mount.source:
            found.append(("Source", "field Source must not be specified"))
        case _:
            pass
    return found


def _option_faults(mount: Mount) -> list[tuple[str, str]]:
    """Return what is wrong with the options, as (field, sentence)."""
    found = [
        (name, f"field {name} must not be specified")
        for kind, name, options in (
            ("bind", "BindOptions", mount.bind_options),
            ("volume", "VolumeOptions", mount.volume_options),
            ("tmpfs", "TmpfsOptions", mount.tmpfs_options),
            ("image", "ImageOptions", mount.image_options),
        )
        if options is not None and mount.type != kind
    ]
    for name, part in (
        ("VolumeOptions", mount.volume_options),
        ("ImageOptions", mount.image_options),
    ):
        if part is not None and _leaves_volume(part.subpath):
            sentence = "subpath must be a relative path within the volume"
            found.append((f"{name}.Subpath", sentence))
    bind, tmpfs = mount.bind_options, mount.tmpfs_options
    if bind is not None and bind.propagation and bind.propagation not in PROPAGATIONS:
        known = ", ".join(PROPAGATIONS)
        sentence = f"propagation {bind.propagation!r} is not one of {known}"
        found.append(("BindOptions.Propagation", sentence))
    if bind and bind.read_only_non_recursive and bind.read_only_force_recursive:
        sentence = "ReadOnlyNonRecursive and ReadOnlyForceRecursive contradict each other"
        found.append(("BindOptions", sentence))
    if tmpfs is not None and tmpfs.size_bytes < 0:
        sentence = f"the size must not be negative: {tmpfs.size_bytes}"
        found.append(("TmpfsOptions.SizeBytes", sentence))
    if tmpfs is not None and not 0 <= tmpfs.mode <= _MAX_MODE:
        sentence = f"the mode must be a file mode as a plain number, not {tmpfs.mode}"
        found.append(("TmpfsOptions.Mode", sentence))
    if any(not _is_option(option) for option in (tmpfs.options if tmpfs is not None else ())):
        found.append(("TmpfsOptions.Options", "an option is a name, or a name and a value"))
    return found


def _seed_faults(mount: Mount) -> Iterator[tuple[str, str]]:
    """Yield errors in the labels that `shoal deploy` uses to seed a volume."""
    images = list(seed_images(mount))
    if not all(map(is_uploaded, images)):
        yield "VolumeOptions.Labels", "a seed must be an image that shoal deploy has uploaded"
    if images and not bind_path(mount):
        yield "VolumeOptions.Labels", f"a seed needs the label {PATH_LABEL}"
    driver = mount.volume_options.driver_config if mount.volume_options else None
    has_driver = driver is not None and (driver.options or driver.name not in ("", "local"))
    if bind_path(mount) and (has_driver or not mount.source):
        sentence = f"the label {PATH_LABEL} is for a named volume without driver options"
        yield "VolumeOptions.Labels", sentence


def _leaves_volume(subpath: str) -> bool:
    return subpath.startswith("/") or posixpath.normpath(subpath).split("/")[0] == ".."


def _is_option(words: Sequence[str]) -> bool:
    return len(words) in (1, 2) and all(word and "," not in word for word in words)
