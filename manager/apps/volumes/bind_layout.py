"""Decides which project paths become volumes, and names the volumes. Pure.

Invariant: a path whose volume may hold app data keeps that volume, however the project changes.
The one exception is in `pinning_binds`.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from hashlib import sha256

from manager.apps.compose.app_spec import AppSpec, ProjectBind
from manager.apps.compose.project_binds import path_below
from shoal.model.apps.files.bind_records import BindVolume
from shoal.model.errors import InvalidArgument

MAX_PATHS = 500
_MAX_READABLE = 80


class Layout:
    """A project's volumes by path. Binds outside them become read-only image mounts."""

    def __init__(self, volumes: Mapping[str, BindVolume]) -> None:
        self.volumes = volumes
        self._below: dict[str, dict[str, str]] = {}
        for root in sorted(volumes):
            for parent in _parents(root):
                self._below.setdefault(parent, {})[root.removeprefix(f"{parent}/")] = root

    def root_of(self, path: str) -> str:
        """Return the innermost volume path that contains `path`, or `path` itself."""
        return next((root for root in (path, *_parents(path)) if root in self.volumes), path)

    def volumes_below(self, path: str) -> Mapping[str, str]:
        """Return the paths of the volumes strictly below a path, by their relative paths."""
        return self._below.get(path, {})

    def roots(self, binds: Iterable[ProjectBind]) -> list[str]:
        """Return the project paths that need a volume or an image for these binds."""
        found: set[str] = set()
        for bind in binds:
            if not bind.config:
                found |= {self.root_of(bind.path), *self.volumes_below(bind.path).values()}
        return sorted(found)


def layout_of(
    app: AppSpec,
    known: Mapping[str, BindVolume],
    written: Collection[str],
    taken: Collection[str],
) -> Layout:
    """Decide which bind-mounted paths of a project become volumes.

    Args:
        app: all its services, not only those selected for a deploy.
        known: the app's existing volumes, by path.
        written: the paths of the volumes that may hold app data.
        taken: volume names in use for other purposes.
    """
    binds = [bind for service in app.services.values() for bind in service.binds]
    paths = {bind.path for bind in binds if not bind.config}
    writable = {bind.path for bind in binds if not bind.read_only}
    if len(paths) > MAX_PATHS:
        raise InvalidArgument(
            f"an app binds at most {MAX_PATHS} paths of its folder, not {len(paths)}: bind"
            " their parent directories instead"
        )
    # The project has replaced the path with a declared volume of the same name.
    handed_over = {
        name for name in app.volume_keys.keys() - app.external_volumes if name in taken
    }
    volumes = {
        path: volume
        for path, volume in known.items()
        if volume.name not in handed_over
        if any(overlap(other, path) for other in (paths if path in written else writable))
    }
    if refusals := list(_declared_twice(app, volumes)):
        raise InvalidArgument.listing(refusals)
    new: list[str] = []
    for path in sorted(writable, key=len):
        if all(path_below(path, root) is None for root in (*volumes, *new)):
            new.append(path)
    used = {*taken, *app.volume_keys, *(volume.name for volume in known.values())}
    wanted = Counter(map(_readable, new))
    for path in new:
        name = f"{app.name}_{_readable(path)}"
        is_lossy = not path.isascii() or len(path) > _MAX_READABLE
        if is_lossy or name in used or wanted[_readable(path)] > 1:
            name = _unique(name, f"{app.name}/{path}", used)
        volumes[path] = BindVolume(name=name)
    return Layout(volumes)


def _parents(path: str) -> Iterator[str]:
    """Yield the parents of a path, innermost first."""
    while "/" in path and not path.endswith("/.."):
        path = path.rpartition("/")[0]
        yield path


def overlap(first: str, second: str) -> bool:
    return path_below(first, second) is not None or path_below(second, first) is not None


def _readable(path: str) -> str:
    parts = ["parent" if part == ".." else part for part in path.split("/") if part != "."]
    return re.sub(r"[^a-zA-Z0-9_.-]+", "-", "-".join(parts) or "project")[:_MAX_READABLE]


def _unique(name: str, seed: str, used: Collection[str]) -> str:
    while True:
        seed = sha256(seed.encode()).hexdigest()
        if (candidate := f"{name.rstrip('-')}-{seed[:8]}") not in used:
            return candidate


def _declared_twice(app: AppSpec, volumes: Mapping[str, BindVolume]) -> Iterator[str]:
    """Report declared volumes whose name clashes with a bind volume.

    External ones are allowed: they share the data on purpose.
    """
    for path, volume in volumes.items():
        if volume.name in app.volume_keys and volume.name not in app.external_volumes:
            yield (
                f"volumes.{app.volume_keys[volume.name]}: its name would be {volume.name}, but"
                f" that volume holds the data of {path}: give it another key or `name`"
            )
