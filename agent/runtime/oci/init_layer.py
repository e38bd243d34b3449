"""The layer with `/.dockerenv` and `/etc/mtab`, between a container's image and its writes.

As in Docker, the container can change both, and neither is part of `docker diff` or a commit.
Blocking.
"""

import os
import stat
from collections.abc import Container, Sequence
from pathlib import Path


def path_in(directory: Path) -> Path:
    """Return the layer's place among a container's other directories of its overlay."""
    return directory / "init"


def with_init_layer(
    directory: Path, layers: Sequence[Path], mounted: Container[str]
) -> Sequence[Path]:
    """Return an image's layers below the init layer, which is made in `directory` if needed.

    It leaves out a path that is `mounted`, where the runtime may need another kind of file.
    """
    layer = path_in(directory)
    marker = layer / ".dockerenv"
    if not os.path.lexists(marker):  # it comes last
        layer.mkdir(parents=True, exist_ok=True)
        if "/etc/mtab" not in mounted:
            _make_mtab(layer / "etc", _etc_of(layers))
        if "/.dockerenv" not in mounted:
            marker.touch(0o755)
            marker.chmod(0o755)  # whatever the umask is
    return (layer, *layers)


def _etc_of(layers: Sequence[Path]) -> os.stat_result | None:
    """Return the status of the image's `/etc`; None if it has none."""
    for layer in layers:
        try:
            status = os.lstat(layer / "etc")
        except FileNotFoundError:
            continue
        return None if stat.S_ISCHR(status.st_mode) else status  # a whiteout
    return None


def _make_mtab(etc: Path, of_image: os.stat_result | None) -> None:
    """The topmost layer gives `/etc` its owner and mode, so those of the image are copied."""
    if of_image is not None and not stat.S_ISDIR(of_image.st_mode):
        return  # a directory would hide the image's link
    etc.mkdir(exist_ok=True)
    if not (etc / "mtab").is_symlink():
        (etc / "mtab").symlink_to("/proc/mounts")
    if of_image is not None:
        os.chown(etc, of_image.st_uid, of_image.st_gid)
    etc.chmod(0o755 if of_image is None else stat.S_IMODE(of_image.st_mode))
