"""Symlinks to Shoal: its commands, and Docker's paths if Docker is not installed.

Dashboards, reverse proxies and backup programs mount Docker's paths into their containers.
"""

import errno
import os
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from socket import AF_UNIX
from socket import socket as new_socket

from shoal.cli.install.layout import own_program
from shoal.cli.install.steps import InstallStep
from shoal.common.host.config import HostConfig
from shoal.common.host.service.package_builds import is_packaged
from shoal.model.errors import FailedPrecondition

_COMMANDS = Path("/usr/local/bin")
_SOCKET = Path("/run/docker.sock")
_VOLUMES = Path("/var/lib/docker/volumes")
_DOCKER_SNAP = Path("/snap/docker/current")  # its dockerd is in no PATH
_TMPFILES = Path("/etc/tmpfiles.d/shoal.conf")


def command_steps(former: Path | None) -> Iterator[InstallStep]:
    """Plan the `shoal` and `docker` symlinks; `former` is the installed unit's program."""
    for name in ("shoal", "docker"):
        link, target = _COMMANDS / name, own_program(name)
        present = _target(link)
        lacks_docker = name == "docker" and shutil.which(name) is None
        if target in (link, present) or not (target.exists() or lacks_docker):
            continue
        is_former = present is not None and (
            present.match(f".venv/bin/{name}")
            or (former is not None and present == former.with_name(name))
        )
        if link.exists() and not is_former:
            if name == "shoal" and not link.samefile(target):
                yield InstallStep(
                    f"leave {link}, which is another program; this one is {target}"
                )
        elif is_former or lacks_docker or not is_packaged():
            yield _link_step(link, target)


def docker_path_steps(config: HostConfig, *, is_required: bool) -> Iterator[InstallStep]:
    """Plan symlinks for Docker's paths.

    Raises FailedPrecondition if they are required but another program owns them.
    """
    socket, volumes = Path(config.run, "docker.sock"), Path(config.state, "volumes")
    if owner := _other_owner():
        if is_required:
            raise FailedPrecondition(f"{_SOCKET} cannot point to Shoal: {owner}")
        yield InstallStep(f"leave {_SOCKET}, since {owner}; use DOCKER_HOST=unix://{socket}")
        return
    if _target(_SOCKET) != socket:
        yield _link_step(_SOCKET, socket)
    rule = f"L {_SOCKET} - - - - {socket}\n"
    if not _TMPFILES.exists() or _TMPFILES.read_text() != rule:
        yield InstallStep(
            f"write {_TMPFILES}, which links {_SOCKET} at boot", partial(_write, rule)
        )
    if _VOLUMES.exists() and not _VOLUMES.is_symlink():
        yield InstallStep(f"leave {_VOLUMES} as it is; Shoal's volumes are in {volumes}")
    elif _target(_VOLUMES) != volumes:
        yield _link_step(_VOLUMES, volumes)


def command_removal_steps() -> Iterator[InstallStep]:
    for name in ("shoal", "docker"):
        if _target(link := _COMMANDS / name) == own_program(name):
            yield InstallStep(f"remove {link}", link.unlink)


def docker_path_removal_steps(config: HostConfig) -> Iterator[InstallStep]:
    if _TMPFILES.exists():
        yield InstallStep(f"remove {_TMPFILES}", _TMPFILES.unlink)
    if _target(_SOCKET) == Path(config.run, "docker.sock"):
        yield InstallStep(f"remove the link {_SOCKET}", _SOCKET.unlink)
    if _target(_VOLUMES) == Path(config.state, "volumes"):
        yield InstallStep(f"remove the link {_VOLUMES}", _unlink_volumes)


def _other_owner() -> str:
    if shutil.which("dockerd") or _DOCKER_SNAP.exists():
        return "a Docker Engine is installed here"
    if _SOCKET.exists() and not _SOCKET.is_symlink() and not _is_abandoned(_SOCKET):
        return "another program created it"
    return ""


def _is_abandoned(path: Path) -> bool:
    """Whether nothing listens on a socket. systemd leaves Docker's file when it stops."""
    with new_socket(AF_UNIX) as probe:
        probe.settimeout(1)
        return path.is_socket() and probe.connect_ex(str(path)) == errno.ECONNREFUSED


def _target(link: Path) -> Path | None:
    return link.readlink() if link.is_symlink() else None


def _link_step(link: Path, target: Path) -> InstallStep:
    def make() -> None:
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(target)

    return InstallStep(f"link {link} to {target}", make)


def _write(rule: str) -> None:
    _TMPFILES.parent.mkdir(exist_ok=True)
    _TMPFILES.write_text(rule)


def _unlink_volumes() -> None:
    _VOLUMES.unlink()
    parent = _VOLUMES.parent
    if not (os.listdir(parent) or parent.is_mount() or parent.is_symlink()):
        parent.rmdir()
