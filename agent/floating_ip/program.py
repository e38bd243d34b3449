"""The host's keepalived in an empty image: its container, and its processes. Blocking."""

import contextlib
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from agent.floating_ip.election import CONFIG_FILE, DIRECTORY, TRACKED
from agent.ingress.host_mounts import library_mounts, read_only_bind
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import replace_file
from shoal.model.container import Mount
from shoal.model.spec.task import ContainerSpec

_PROGRAM = "/keepalived"
_BUILD_OPTIONS = "keepalived.config-opts"
_TRACKED = f"{DIRECTORY}/{TRACKED}"
_VRRP_PID = "run/vrrp.pid"
_FLAGS = (
    *("--vrrp", "--dont-fork", "--dont-respawn", "--log-console", "--no-syslog"),
    f"--use-file={DIRECTORY}/{CONFIG_FILE}",
    *("--pid=/run/keepalived.pid", f"--vrrp_pid=/{_VRRP_PID}"),
)


def prepare_container(spec: ContainerSpec, program: Path, directory: Path) -> ContainerSpec:
    """Add the command and the mounts to a spec, and create their sources in `directory`."""
    (directory / TRACKED).mkdir(parents=True, exist_ok=True)
    # A reproducible build, such as Debian 13's, does not start without this file beside it.
    # Only `--version` uses the text, so the host's copy is not needed.
    replace_file(directory / _BUILD_OPTIONS, b"unknown\n", 0o644, sync="none")
    mounts = (
        *spec.mounts,
        read_only_bind(program, _PROGRAM),
        read_only_bind(directory / _BUILD_OPTIONS, f"/{_BUILD_OPTIONS}"),
        read_only_bind(directory, DIRECTORY),
        # Since 2.2.8, keepalived ignores a tracked file on a read-only mount.
        Mount(type="bind", source=str(directory / TRACKED), target=_TRACKED),
        *library_mounts(),
    )
    return replace(spec, command=(_PROGRAM,), args=_FLAGS, mounts=mounts)


def has_started(keepalived: int) -> bool:
    """Whether it has its VRRP process; until then, it ignores a request to reload."""
    return Path(f"/proc/{keepalived}/root/{_VRRP_PID}").exists()


def is_outdated(keepalived: int, mounts: Iterable[Mount]) -> bool:
    """Whether it ignores its priority, in a container that lacks the writable mount."""
    if any(mount.target == _TRACKED for mount in mounts):
        return False
    return has_started(keepalived) and not watches_priority(keepalived)


def watches_priority(keepalived: int) -> bool:
    """Whether its VRRP process has an inotify watch, which only the priority file gives it."""
    root = Path(f"/proc/{keepalived}/root")
    try:
        descriptors = matching(root, f"proc/{int((root / _VRRP_PID).read_text())}/fdinfo/*")
    except OSError, ValueError:  # it is starting, or has ended
        return False
    for descriptor in descriptors:
        with contextlib.suppress(OSError):  # closed meanwhile
            if "inotify wd:" in descriptor.read_text():
                return True
    return False
