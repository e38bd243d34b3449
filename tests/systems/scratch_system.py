"""A disposable system in namespaces: an overlay on a root directory, optionally systemd.

It has its own processes, control groups and network, and cannot change the kernel's settings.
"""

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import override

import pytest

from shoal.cli.sandbox import cgroups
from shoal.common.linux.netns import in_namespace
from tests.polling import eventually

_NAMESPACES = ("--mount", "--uts", "--ipc", "--pid", "--cgroup")
_ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LC_ALL": "C.UTF-8",
    "DEBIAN_FRONTEND": "noninteractive",
    "container": "other",
}
_IN_MEMORY = 'mount -t tmpfs none "$PWD"; cd "$PWD"'
# Containers' overlays cannot be on an overlay, so new directories of /var/lib are beside it.
_SET_UP = """
mkdir -p upper work root lib
mount -t overlay -o "lowerdir=$1,upperdir=upper,workdir=work" none root
for each in dpkg apt systemd; do
    mkdir -p lib/$each root/var/lib/$each; mount --bind root/var/lib/$each lib/$each
done
mount --rbind lib root/var/lib; cd root
mount -t proc none proc; mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys; mount -o remount,bind,ro proc/sys
mount -t sysfs none sys; mount -o remount,bind,ro sys
for each in dev run; do mount -t tmpfs -o mode=755 none $each; done
mount -t tmpfs none tmp
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/fd /dev/std* dev
mkdir dev/{net,pts,shm}; [ ! -e /dev/net/tun ] || cp -a /dev/net/tun dev/net
mount -t devpts -o newinstance none dev/pts; ln -s pts/ptmx dev/ptmx
mkdir .old; pivot_root . .old; cd /; umount -l .old; rmdir .old
echo "$2" >/etc/hostname; hostname "$2"
rm -f /usr/bin/crun  # unlike runc it needs CAP_SYS_RESOURCE, which some machines lack
"""
# A cgroup with processes cannot delegate controllers.
_WITH_CGROUPS = """
mount -t cgroup2 none /sys/fs/cgroup
mkdir /sys/fs/cgroup/init.scope; echo 1 >/sys/fs/cgroup/init.scope/cgroup.procs
"""
_WITHOUT_INIT = "echo up; read line"
_WITHOUT_SERVICES = """
rm -rf /lib/systemd/system/*.wants /etc/systemd/system/*.wants /etc/fstab
systemctl -q add-wants sysinit.target systemd-journald.service
"""
_WITH_SYSTEMD = "echo up; exec /lib/systemd/systemd </dev/null >/dev/null 2>&1"
_TUNSETIFF, _IFF_TAP, _IFF_NO_PI = 0x400454CA, 0x2, 0x1000


class Shell(ABC):
    """Runs scripts as root on another system."""

    patience = 600
    """Seconds after which a script counts as stuck."""

    def run(self, script: str) -> str:
        """Run a script and return its output; on failure, raise AssertionError with it."""
        done = self._shell(script, self.patience)
        assert done.returncode == 0, f"{script}\n{done.stdout}"
        return done.stdout.strip()

    def until(self, script: str, seconds: float = 300) -> str:
        """Retry the script until it succeeds, and return its output."""
        done = eventually(
            lambda: self._shell(script, seconds), lambda one: one.returncode == 0, seconds, 0.5
        )
        return done.stdout.strip()

    @abstractmethod
    def _shell(self, script: str, seconds: float) -> subprocess.CompletedProcess[str]: ...


class ScratchSystem(Shell):
    """A running system; `pid` is its init process."""

    def __init__(self, pid: int, group: Path, holder: subprocess.Popen[bytes]) -> None:
        self.pid = pid
        self._holder = holder
        self._group = group

    def bring(self, *files: Path) -> None:
        """Copy files into its /tmp."""
        for file in files:
            shutil.copy(file, f"/proc/{self.pid}/root/tmp")

    def command(self, *words: str, is_online: bool = False) -> list[str]:
        """Return the command that runs a program inside."""
        enter = ("nsenter", "--target", str(self.pid), *([] if is_online else ["--net"]))
        return _in_group(self._group / "shell", (*enter, *_NAMESPACES, *words))

    @contextlib.contextmanager
    def network(self) -> Iterator[None]:
        """Run the block in its network namespace, to open a socket or device there."""
        with Path(f"/proc/{self.pid}/ns/net").open() as file, in_namespace(file.fileno()):
            yield

    def download(self, script: str) -> None:
        """Run a script on this machine's network. Only systemd may start services for it."""
        done = self._shell(script, self.patience, is_online=True)
        assert done.returncode == 0, f"{script}\n{done.stdout}"

    def shut_down(self, order: str) -> None:
        """Run a command such as `reboot`, and wait until systemd has ended."""
        done = self._shell(order, self.patience)
        assert done.returncode <= 0, done.stdout  # the shutdown may kill the command
        self._holder.wait(self.patience)

    @override
    def _shell(
        self, script: str, seconds: float, *, is_online: bool = False
    ) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.command("bash", "-ec", f"cd /tmp\n{script}", is_online=is_online),
            env=_ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=seconds,
            check=False,
        )


@contextlib.contextmanager
def scratch_system(
    root: Path, place: Path, *, systemd: bool, is_online: bool = False, has_disk: bool = False
) -> Iterator[ScratchSystem]:
    """Start a system named after the new directory `place`.

    An online system shares this machine's network to download packages: run no host in it.
    One that `has_disk` keeps its files in `place`, and boots from them at its next start.
    """
    assert not (systemd and is_online)
    # Without v2 here, it gets no cgroups: its own mount would show this machine's root group.
    has_v2 = (cgroups.hierarchies()[0] / "cgroup.controllers").exists()
    if systemd and not has_v2:
        pytest.skip("systemd needs a mount of cgroups v2")
    is_new = not place.exists()
    place.mkdir(exist_ok=has_disk)
    name = f"scratch-{os.getpid()}-{place.name}"
    group = cgroups.hierarchies()[0] / name
    script = ("" if has_disk else _IN_MEMORY) + _SET_UP + (_WITH_CGROUPS if has_v2 else "")
    script += _WITHOUT_SERVICES if systemd and is_new else ""
    script += _WITH_SYSTEMD if systemd else _WITHOUT_INIT
    unshare = ("unshare", *([] if is_online else ["--net"]), *_NAMESPACES, "--kill-child")
    command = _in_group(group, (*unshare, "bash", "-ec", script, "init", str(root), place.name))
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, cwd=place, env=_ENVIRONMENT, stdin=pipe, stdout=pipe
    ) as holder:
        try:
            assert holder.stdout is not None
            assert holder.stdout.readline() == b"up\n"
            cgroups.join(f"{name}/shell", holder.pid)
            pid = int(subprocess.check_output(["pgrep", "-P", str(holder.pid)]))
            system = ScratchSystem(pid, group, holder)
            if not is_online:
                system.run("ip link set lo up")
            if systemd and is_new:  # later, services may wait for the network
                system.until("systemctl is-active multi-user.target")
            yield system
        finally:
            holder.kill()
            assert not cgroups.remove_when_empty(name, 60)


def connect(systems: Sequence[ScratchSystem]) -> None:
    """Put the systems on one link, as 192.0.2.10 and following."""
    first = systems[0]
    first.run("ip link add eth0 type bridge; ip link set eth0 address 02:00:00:00:00:01")
    for number, other in enumerate(systems[1:]):
        pair = f"port{number} up master eth0 type veth peer name eth0 netns {other.pid}"
        enter = ["nsenter", "--target", str(first.pid), "--net"]
        subprocess.run([*enter, "ip", "link", "add", *pair.split()], check=True)
    for number, system in enumerate(systems, 10):
        system.run(f"ip address add 192.0.2.{number}/24 dev eth0; ip link set eth0 up")
        system.run("ip route add default dev eth0")


@contextlib.contextmanager
def tap_on_link(first: ScratchSystem) -> Iterator[int]:
    """Yield the descriptor of a tap device on the link of `connect`, for an emulator."""
    with first.network():
        tap = os.open("/dev/net/tun", os.O_RDWR)
    try:
        fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", b"tap0", _IFF_TAP | _IFF_NO_PI))
        first.run("ip link set tap0 up master eth0")
        yield tap
    finally:
        os.close(tap)


def _in_group(group: Path, command: Sequence[str]) -> list[str]:
    join = 'mkdir -p "$0"; echo $$ >"$0/cgroup.procs"; exec "$@"'
    return ["sh", "-ec", join, str(group), *command]
