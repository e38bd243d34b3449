"""Write hosts, hostname and resolv.conf of a container, and update them while it runs.

The files are bind-mounted, so they are changed in place. As in Docker, an edited file is no
longer updated: a digest of the last written text is kept next to each file. `etc_files`
generates the text. `bundle_preparation` writes the files before a start; `endpoints`
updates them when a running container, or one that it links to, joins or leaves a network.
"""

import asyncio
import hashlib
from collections.abc import Mapping, Sequence
from pathlib import Path

from agent.engine.container import Container
from agent.engine.networks import etc_files
from agent.engine.records import Record
from agent.network.desired_state import Endpoint
from agent.network.sysctls import has_ipv6
from shoal.model.container import HostConfig

_RESOLV_CONF = Path("/etc/resolv.conf")
_SYSTEMD_RESOLVED = Path("/run/systemd/resolve/resolv.conf")
"""The real name servers under systemd-resolved; /etc/resolv.conf names only its local stub."""
LinkedHosts = Sequence[tuple[str, str]]
_HOSTS = Path("/etc/hosts")
FILE_NAMES = ("hosts", "hostname", "resolv.conf")


def directory(container: Container) -> Path:
    """Return the directory of the /etc files; containers in one network namespace share it."""
    other = container.record.files_of
    return container.bundle.with_name(other) if other else container.bundle


def write(container: Container, endpoint: Endpoint | None, linked: LinkedHosts = ()) -> None:
    """Write all files for a new run. `linked` are addresses and names of linked containers."""
    for name, text in _texts(container, endpoint, linked).items():
        _write(container.bundle / name, text)


async def update(container: Container, linked: LinkedHosts = ()) -> None:
    """Update a running container's files, except those that were edited."""
    texts = _texts(container, container.record.endpoint, linked)
    await asyncio.to_thread(_update, container.bundle, texts)


def _update(directory: Path, texts: Mapping[str, str]) -> None:
    for name, text in texts.items():
        file = directory / name
        if file.exists() and _digest(file.read_bytes()) == _last_digest(file):
            _write(file, text)


def _write(file: Path, text: str) -> None:
    content = text.encode()
    file.write_bytes(content)
    file.chmod(0o644)
    _digest_file(file).write_bytes(_digest(content).encode())


def _last_digest(file: Path) -> str:
    """Return the digest of the last written text; "" if there is none."""
    # COMPAT(stored 0.1): An agent of 0.1 wrote the file without a digest.
    digest_file = _digest_file(file)
    return digest_file.read_text() if digest_file.exists() else ""


def _digest_file(file: Path) -> Path:
    return file.with_name(f"{file.name}.digest")


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _texts(
    container: Container, endpoint: Endpoint | None, linked: LinkedHosts
) -> dict[str, str]:
    record = container.record
    return {
        "hostname": (record.config.hostname or record.id[:12]) + "\n",
        "hosts": _hosts(record, endpoint, linked),
        "resolv.conf": _resolv_conf(record.host_config, endpoint),
    }


def _read(file: Path) -> str:
    """Return the text of a host file, or "". Invalid UTF-8 is replaced."""
    return file.read_text("utf-8-sig", "replace") if file.exists() else ""


def _hosts(record: Record, endpoint: Endpoint | None, linked: LinkedHosts) -> str:
    config, host = record.config, record.host_config
    if host.network_mode == "host" and not host.extra_hosts and (own := _read(_HOSTS)):
        return own
    return etc_files.hosts(
        config.hostname or record.id[:12],
        config.domainname,
        endpoint.own_addresses if endpoint else (),
        endpoint.default_interface.gateway if endpoint else "",
        host.extra_hosts or (),
        linked,
        ipv6=_has_ipv6_loopback(host),
    )


def _has_ipv6_loopback(host: HostConfig) -> bool:
    switches = (f"net.ipv6.conf.{name}.disable_ipv6" for name in ("all", "lo"))
    return has_ipv6() and all(host.sysctls.get(name, "0").strip() == "0" for name in switches)


def _resolv_conf(host: HostConfig, endpoint: Endpoint | None) -> str:
    inherited = _read(_RESOLV_CONF)
    if etc_files.only_loopback_servers(inherited):
        inherited = _read(_SYSTEMD_RESOLVED) or inherited
    if endpoint is not None and endpoint.dns_networks:
        return etc_files.resolv_conf_with_names(inherited, host)
    ipv6 = endpoint is not None and any(":" in g for g in endpoint.default_interface.gateways)
    return etc_files.resolv_conf(
        inherited, host, own_network=host.network_mode != "host", ipv6=ipv6
    )
