"""How the options of an overlay mount name its layers. Blocking.

Paths that are too long for mount(2) become numbered symbolic links, in a directory beside the
mount point. The options name them through `/proc/self/fd`.
"""

import contextlib
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from shoal.common.linux.listings import matching
from shoal.common.linux.mountinfo import mounts, unescaped_path

MAX_OPTIONS = 4096  # bytes of mount(2)'s options, with the final 0
_LINKS = "lower"
_DESCRIPTORS = Path("/proc/self/fd")


@contextlib.contextmanager
def lower_option(mount_point: Path, layers: Sequence[Path]) -> Iterator[str]:
    """Yield the option that names the layers. It is valid until the block ends."""
    if sum(len(os.fsencode(layer)) + 1 for layer in layers) < MAX_OPTIONS // 2:
        yield f"lowerdir={':'.join(map(str, layers))}"
        return
    (links := mount_point.with_name(_LINKS)).mkdir(exist_ok=True)
    names = [f"{number:x}" for number in range(len(layers))]
    for name, layer in zip(names, layers, strict=True):
        (links / name).unlink(missing_ok=True)
        (links / name).symlink_to(layer)
    descriptor = os.open(links, os.O_PATH | os.O_DIRECTORY)
    try:
        yield "lowerdir=" + ":".join(f"{_DESCRIPTORS}/{descriptor}/{name}" for name in names)
    finally:
        os.close(descriptor)


def remove_links(mount_point: Path) -> None:
    """Delete the links of an overlay that is no longer mounted."""
    for link in matching(mount_point.with_name(_LINKS), "*"):
        link.unlink()


def mounted_layers() -> Iterator[Path]:
    """Yield the layers of all mounted overlays."""
    for mount in mounts():
        _, _, rest = mount.options.partition("lowerdir=")
        for layer in map(unescaped_path, filter(None, rest.partition(",")[0].split(":"))):
            if not layer.is_relative_to(_DESCRIPTORS):
                yield layer
                continue
            with contextlib.suppress(OSError):  # unmounted meanwhile, or not of this program
                yield (mount.mount_point.parent / _LINKS / layer.name).readlink()
