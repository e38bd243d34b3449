"""The read-only mounts with which a program of the host runs in an empty image."""

from pathlib import Path

from shoal.model.container import Mount


def read_only_bind(source: Path, target: str) -> Mount:
    return Mount(type="bind", source=str(source), target=target, read_only=True)


def library_mounts(*more: str) -> list[Mount]:
    """Return mounts of the loader, the libraries and more paths, if they exist. Blocking."""
    paths = ("/lib", "/lib64", "/usr/lib", "/usr/lib64", *more)
    found = {path: Path(path).resolve() for path in paths}
    return [read_only_bind(source, path) for path, source in found.items() if source.exists()]
