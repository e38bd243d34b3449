"""Discovers unmanaged plugins by their sockets, `.spec` and `.json` files."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
from yarl import URL

from agent.plugins.client import Plugin, TlsFiles
from shoal.common.engine_http import body
from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import decode_file
from shoal.model.nodes.plugins import is_plugin_name

DOCKER_FIFOS = Path("/run/docker/logging")
_MAX_FILE_BYTES = 1 << 16


class Location(msgspec.Struct, frozen=True):
    """A plugin directory, its recognized file suffixes, and its log FIFO directory."""

    directory: Path
    suffixes: tuple[str, ...] = (".sock", ".spec", ".json")
    fifos: Path = DOCKER_FIFOS


def locations_of(run: Path) -> tuple[Location, ...]:
    """Return a host-private plugin directory, then Docker's standard ones."""
    return (
        Location(run / "plugins", fifos=run / "logging"),
        Location(Path("/run/docker/plugins"), (".sock",)),
        Location(Path("/etc/docker/plugins"), (".spec", ".json")),
        Location(Path("/usr/lib/docker/plugins"), (".spec", ".json")),
    )


class _Spec(msgspec.Struct, frozen=True, rename="pascal"):
    addr: str = ""
    tls: TlsFiles | None = msgspec.field(name="TLSConfig", default=None)


def names(locations: Sequence[Location]) -> list[str]:
    """Return the names of all plugins; none of them is contacted."""
    found: set[str] = set()
    for location in locations:
        try:
            entries = os.listdir(location.directory)
        except OSError:
            continue
        candidates = {*entries, *(entry.rpartition(".")[0] for entry in entries)}
        found.update(name for name in candidates if any(_files(location, name)))
    return sorted(found)


def find(locations: Sequence[Location], name: str) -> Plugin | None:
    """Return the first plugin of this name; `InvalidArgument` if its file is invalid."""
    for location in locations:
        for file in _files(location, name):
            plugin = Plugin(name=name, fifos=location.fifos)
            try:
                return _at_address(plugin, _read(file))
            except (OSError, ValueError, InvalidArgument) as error:
                raise InvalidArgument(f"plugin {name}: {file}: {error}") from error
    return None


def _files(location: Location, name: str) -> Iterator[Path]:
    if "/" in name or not is_plugin_name(name):
        return
    for suffix in location.suffixes:
        for parent in (location.directory, location.directory / name):
            file = parent / f"{name}{suffix}"
            if (
                os.path.exists(file)
                and (file.is_socket if suffix == ".sock" else file.is_file)()
            ):
                yield file


def _read(file: Path) -> _Spec:
    if file.suffix == ".sock":
        return _Spec(f"unix://{file}")
    if file.stat().st_size > _MAX_FILE_BYTES:
        raise InvalidArgument("it is larger than 64 KiB")
    text = decode_file(file.read_bytes(), "it")
    return body.decode(text.encode(), _Spec) if file.suffix == ".json" else _Spec(text)


def _at_address(plugin: Plugin, spec: _Spec) -> Plugin:
    address = spec.addr.strip()
    scheme, _, rest = address.partition("://")
    scheme = scheme.lower() if rest.isprintable() else ""
    if scheme == "unix" and rest.startswith("/"):
        return msgspec.structs.replace(plugin, socket=rest)
    if scheme in ("tcp", "http", "https") and rest:
        url = URL(f"{'https' if scheme == 'https' else 'http'}://{rest}").origin()
        return msgspec.structs.replace(plugin, url=str(url), tls=spec.tls)
    raise InvalidArgument(
        f"{address[:100]!r} is not an address like unix:///PATH, tcp://HOST:PORT or"
        " https://HOST:PORT"
    )
