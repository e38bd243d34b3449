"""Takes from a host's processes the means to reboot the machine.

They lose the capability for reboot(2) and kexec, and cannot see the sockets on which systemd
and logind accept such a request. They are still root, so this stops mistakes, not attacks.
"""

import os
from collections.abc import Mapping
from pathlib import Path

from shoal.common.linux import libc
from shoal.common.linux.mountinfo import mount_containing, mounts

_RUN = Path("/run")
_SOCKETS = ("systemd/private", "dbus/system_bus_socket", "initctl")
_STILL_VISIBLE = ("resolve", "journal", "userdb")
"""Of /run/systemd: for DNS, the log driver `journald`, and the names of users."""
_OFFLINE = {"SYSTEMD_OFFLINE": "1", "DBUS_SYSTEM_BUS_ADDRESS": "unix:path=/dev/null"}


def confine(directory: Path) -> Mapping[str, str]:
    """Confine this process and its descendants; return variables for their environment.

    The sockets are hidden in a mount namespace. That works if the mounts below the host's
    `directory` propagate, as systemd arranges on a machine. Otherwise the variables tell
    `systemctl` and the clients of D-Bus not to connect.
    """
    libc.drop_capability(libc.CAP_SYS_BOOT)
    if not any((_RUN / name).exists() for name in _SOCKETS):
        return {}
    if not _can_hide_sockets(directory):
        return _OFFLINE
    os.unshare(os.CLONE_NEWNS)
    _cover(_RUN / "systemd", _STILL_VISIBLE)
    _cover(_RUN / "dbus", ())
    if (fifo := _RUN / "initctl").exists():
        _stop_propagation(fifo)
        libc.mount(os.devnull, fifo, libc.MS_BIND)
    return {}


def _can_hide_sockets(directory: Path) -> bool:
    """Whether /run can be detached from the machine's while the host's mounts stay shared."""
    known = mounts()
    own = mount_containing(directory.resolve(), known)
    return (
        any(mount.mount_point == _RUN for mount in known)
        and own is not None
        and own.mount_point != _RUN
        and any(tag.startswith("shared:") for tag in own.propagation)
    )


def _stop_propagation(path: Path) -> None:
    """Keep what is mounted on a path from appearing on the machine, which needs its sockets."""
    if (holder := mount_containing(path.resolve(), mounts())) is not None:
        libc.mount(None, holder.mount_point, libc.MS_SLAVE)


def _cover(directory: Path, still_visible: tuple[str, ...]) -> None:
    """Hide a directory's entries, also those that are created later."""
    if not directory.is_dir():
        return
    _stop_propagation(directory)
    kept = {
        path: libc.clone_mount(path)
        for name in still_visible
        if (path := directory / name).is_dir()
    }
    libc.mount("tmpfs", directory, libc.MS_NOSUID | libc.MS_NODEV, "tmpfs", "mode=755")
    for path, clone in kept.items():
        path.mkdir()
        libc.attach_mount(clone, path, follow_symlinks=False)
        os.close(clone)
