"""An unprivileged LXC guest with the settings of Proxmox VE, on an emulated Debian 13.

Each test continues with the guest as the previous one left it.
"""

import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import override

import pytest

from tests.hosts.shop import EMULATED_HOST, PAGE, print_versions
from tests.machine.emulated import Machine, running
from tests.machine.image import SHORT_BOOT, extended_root, image_of
from tests.machine.preparation import UNPACK_PACKAGE
from tests.systems.laptop import Laptop
from tests.systems.scratch_system import Shell

pytestmark = EMULATED_HOST

_ADDRESS = "10.0.2.16"
_GUEST = "/var/lib/lxc/100"
_PROGRAMS = "apt-get -qq install --no-install-recommends lxc lxcfs"
# The guest is a copy of the machine, whose files belong to the IDs from 100000 on.
_GUEST_ROOT = f"""
mkdir -p {_GUEST}/rootfs; cd {_GUEST}/rootfs; mkdir boot dev proc sys
tar -C / -c --exclude=./{{boot,dev,proc,sys,usr/lib/modules,var/lib/lxc}} . | tar -x
rm -r /usr/lib/shoal /var/cache/shoal
rm etc/systemd/system/*.wants/{{eth0,lxc*}}.service etc/systemd/system/ssh.service.d/*
echo guest >etc/hostname
python3 - <<END
import os, pathlib
for path, old in [(p, p.lstat()) for p in (pathlib.Path(), *pathlib.Path().rglob("*"))]:
    os.lchown(path, old.st_uid + 100000, old.st_gid + 100000)
    if not path.is_symlink():
        path.chmod(old.st_mode)
END
"""
_BRIDGE = """
sed -i -e '/address add/i ExecStart=ip link add vmbr0 up type bridge' \
    -e 's/dev eth0/dev vmbr0/; s/set eth0 up/& master vmbr0/' /etc/systemd/system/eth0.service
systemctl disable lxc lxc-net lxc-monitord
"""
_PREPARATION = f"{SHORT_BOOT}{UNPACK_PACKAGE}bash -ec {shlex.quote(_GUEST_ROOT)}{_BRIDGE}"
# What `pct create 100 --unprivileged 1` configures, apart from its hooks.
_SETTINGS = f"""
lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.idmap = u 0 100000 65536
lxc.idmap = g 0 100000 65536
lxc.rootfs.path = {_GUEST}/rootfs
lxc.uts.name = guest
lxc.monitor.unshare = 1
lxc.mount.auto = sys:mixed
lxc.seccomp.profile = {_GUEST}/seccomp
lxc.apparmor.profile = generated
lxc.apparmor.raw = allow mqueue,
lxc.cgroup.dir.monitor = lxc.monitor/100
lxc.cgroup.dir.container = lxc/100
lxc.cgroup.dir.container.inner = ns
lxc.cgroup2.memory.max = 1536M
lxc.net.0.type = veth
lxc.net.0.link = vmbr0
lxc.net.0.name = eth0
lxc.net.0.hwaddr = bc:24:11:00:01:00
lxc.net.0.flags = up
lxc.net.0.ipv4.address = {_ADDRESS}/24
lxc.net.0.ipv4.gateway = 10.0.2.2
"""
_NESTING = "lxc.apparmor.allow_nesting = 1\nlxc.apparmor.raw = allow userns,"
_NO_NESTING = (
    "lxc.apparmor.raw = deny mount -> /proc/,\nlxc.apparmor.raw = deny mount -> /sys/,"
)
# Proxmox denies the kernel's keyrings, the ioctls of Btrfs, and AF_ALG sockets.
_DENIED_CALLS = """[all]
keyctl errno 38
ioctl errno 1 [1,0x9400,SCMP_CMP_MASKED_EQ,0xff00]
socket errno 97 [0,38,SCMP_CMP_EQ]"""
_START = f"""
cd {_GUEST}; ! lxc-ls --running | grep -q 100 || lxc-stop 100
echo '{_DENIED_CALLS}' | cat /usr/share/lxc/config/common.seccomp - >seccomp
lxc-start 100 --logfile log </dev/null || {{ cat log; exit 1; }}
"""
# Some npm packages have files with such IDs.
_IMPORT = "tar -C /bin -c --owner=:718322462 --group=:70000 busybox | docker import - foreign"
_LOCKING = "docker run --rm --ulimit memlock=-1 foreign /busybox sh -c 'ulimit -l'"


class Guest(Shell):
    """The LXC guest. Its ssh server and the app's port are forwarded to loopback ports."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine

    def start(self, features: str) -> None:
        self.machine.run(f"echo '{_SETTINGS}{features}' >{_GUEST}/config{_START}")
        self.machine.until(f"busybox nc -w 1 {_ADDRESS} 22 </dev/null | grep SSH")

    def page(self, path: str = "") -> str:
        """Request a page at the published port, from the guest's LAN."""
        return self.machine.until(f"curl -fs -m 10 http://{_ADDRESS}:8080/{path}")

    @override
    def _shell(self, script: str, seconds: float) -> subprocess.CompletedProcess[str]:
        inside = f"lxc-attach 100 -- bash -ec {shlex.quote(script)} </dev/null"
        return self.machine._shell(inside, self.machine.patience)


@pytest.fixture(scope="module")
def system() -> Path:
    return extended_root("lxc", "trixie", _PROGRAMS)


@pytest.fixture(scope="module")
def guest(system, package, tmp_path_factory) -> Iterator[Guest]:
    place = tmp_path_factory.mktemp("machine")
    image = image_of(system, [package], _PREPARATION, place)
    with running(image, place, forwarded=[f"{_ADDRESS}:22"]) as machine:
        yield Guest(machine)


@pytest.fixture(scope="module")
def laptop(guest, tmp_path_factory) -> Laptop:
    made = Laptop(tmp_path_factory.mktemp("user") / "laptop", slowdown=20)
    port = guest.machine.ports[f"{_ADDRESS}:22"]
    made.add_host("guest", guest.machine.ssh_options | {"Port": str(port)})
    return made


def test_guest_without_nesting_is_refused_with_the_setting(guest, laptop, package) -> None:
    guest.start(_NO_NESTING)
    said = laptop.shoal("cluster", "create", "root@guest", "--package", package, status=1)
    assert "--features nesting=1" in said


def test_guest_with_nesting_passes_the_self_test(guest, laptop, package, capsys) -> None:
    guest.start(_NESTING)
    said = laptop.shoal("cluster", "create", "root@guest", "--package", package)
    assert "Cluster guest is ready" in said
    assert said.count("this host cannot") == 1
    assert "`lxc.prlimit.memlock: unlimited`" in said
    print_versions(guest, capsys)
    assert guest.run("cat /proc/self/uid_map").split() == ["0", "100000", "65536"]


def test_app_is_built_and_deployed(guest, shop) -> None:
    shop.deploy()
    assert guest.page() == PAGE


def test_volume_is_backed_up_and_restored(guest, shop) -> None:
    shop.write_note("kept")
    shop.schedule_backups()
    shop.write_note("lost")
    shop.restore()
    assert guest.page("data/note") == "kept"


def test_runc_sets_the_sysctl_for_low_ports(guest) -> None:
    guest.run(_IMPORT)
    sysctl = "/proc/sys/net/ipv4/ip_unprivileged_port_start"
    assert guest.run(f"docker run --rm --runtime runc foreign /busybox cat {sysctl}") == "0"


def test_file_of_an_id_that_the_guest_lacks_belongs_to_root(guest) -> None:
    assert guest.run("docker run --rm foreign /busybox stat -c %u:%g /busybox") == "0:0"


def test_unlimited_memlock_is_refused_with_the_setting(guest) -> None:
    assert "`lxc.prlimit.memlock: unlimited`" in guest.run(f"! {_LOCKING} 2>&1")


def test_restart_with_the_setting_keeps_the_app_and_allows_the_memlock(guest) -> None:
    guest.start(f"{_NESTING}\nlxc.prlimit.memlock = unlimited")
    assert guest.page("data/note") == "kept"
    assert guest.run(_LOCKING) == "unlimited"
