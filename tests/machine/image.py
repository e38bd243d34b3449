"""Minimal Debian systems, as directories and as disk images for the emulator.

The directories are cached in `build/machine` until their recipe changes. The systems run
without a network, so apt's cache holds the packages that they will install.
"""

import hashlib
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from msgspec import Struct

from shoal.cli.distribution.interpreter import PYTHON, add_interpreter
from shoal.cli.install.packages import HOST_PACKAGES
from shoal.model.api.packages import SYSTEM_LIBRARIES
from tests.file_locks import building
from tests.machine import cross
from tests.systems.debian_root import bootstrap, run_logged
from tests.systems.packages import GIT, NATIVE, checkout_files
from tests.upgrade.versions import FIRST

ROOT = Path(__file__).parents[2]
CHECKOUT = "/opt/shoal"
_KEPT = ROOT / "build" / "machine"
RELEASES = ("bookworm", "trixie")
"""Debian 12 and 13."""
TESTING = "testing"
"""Debian testing. It changes daily: delete `build/machine` to get the current one."""
TEST_PACKAGES = "conntrack curl iptables"
TEST_LIBRARIES = "/opt/test-libraries"
_LIBRARIES = "pytest pytest-asyncio pytest-timeout looptime blockbuster dnslib"
_BASE = "systemd-sysv,iproute2,ca-certificates,openssh-server"
_MACHINE = "systemd-sysv,iproute2,busybox-static,openssh-server,dbus,udev,kmod,apparmor"
DEPENDENCIES = " ".join(("python3", "zstd", *SYSTEM_LIBRARIES, *HOST_PACKAGES))
"""What the package needs, and that of the last release."""
# Debian's kernel for virtual machines finds an NVMe disk with ext4 without an initrd.
_DOWNLOAD = f"""
apt-get -qq install --download-only {DEPENDENCIES} {TEST_PACKAGES}
cd /tmp
newest=linux-image-cloud-$(dpkg --print-architecture)
kernel=$(apt-cache depends $newest | grep -om1 'linux-image-[0-9].*')
parts=$(apt-cache depends $kernel | sed -nE 's/.*Depends: (linux-(base|binary|modules)-)/\\1/p')
apt-get -qq download $kernel $parts
for part in linux-*.deb; do
    dpkg-deb --fsys-tarfile $part | tar -x --keep-directory-symlink -C /; rm $part
done
depmod $(ls /lib/modules)
"""
_DISK_SIZE = "8G"  # sparse; `shoal doctor` warns below 5 GB of free space
READY = "ssh listens"
"""The console message of a machine that has booted."""
_ANNOUNCE = f"[Service]\nExecStartPost=sh -c 'echo {READY} >/dev/console'\n"
_NETWORK = """
[Unit]
Before=ssh.service shoal.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=modprobe -a virtio_pci virtio_net
ExecStart=ip address add 10.0.2.15/24 dev eth0
ExecStart=ip link set eth0 up
ExecStart=ip route add default dev eth0
[Install]
WantedBy=multi-user.target
"""
SHORT_BOOT = f"""
systemctl enable eth0 ssh
systemctl disable apparmor
systemd-machine-id-setup
cd /lib/systemd
rm system-generators/* system/multi-user.target.wants/*
rm -rf system/timers.target.wants /etc/systemd/system/timers.target.wants
rm $(ls system/sysinit.target.wants/* | grep -vE 'journald|udevd|sysctl|tmpfiles|static-nodes')
cd {CHECKOUT}
"""
"""Leaves only the network and sshd: each program costs up to a second of the emulator."""
_CHROOT = """
mount -t proc none "$1/proc"; mount --rbind /dev "$1/dev"
exec chroot "$1" sh -ec "$2"
"""


class Image(Struct, frozen=True, kw_only=True):
    """The files needed to boot a machine; `key` is root's ssh key."""

    disk: Path
    kernel: Path
    key: Path
    architecture: str


def sources() -> list[str]:
    """List the files that tests need, without the programs: the package has those."""
    return checkout_files("tests", "scripts", "deploy/images", "pyproject.toml")


def image(release: str, package: Path, preparation: str, directory: Path) -> Image:
    """Build a disk with the package file and the tests, prepared by a script."""
    return image_of(release_root(release), [package], SHORT_BOOT + preparation, directory)


def image_of(system: Path, files: Sequence[Path], preparation: str, directory: Path) -> Image:
    """Build a disk from a root. The files and the tests are where the script starts."""
    root, log, disk, key = (directory / name for name in ("root", "log", "disk", "key"))
    checkout = root / CHECKOUT.lstrip("/")
    try:
        run_logged(log, "cp", "-a", str(system), str(root))
        run_logged(log, "cp", "-a", "--parents", *sources(), "build/images", str(checkout))
        run_logged(log, "cp", "-aL", *map(str, files), str(checkout))
        run_logged(log, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key))
        _settle(root, key.with_suffix(".pub").read_text())
        _inside(log, root, f"cd {CHECKOUT}\n{preparation}")
        run_logged(log, "mkfs.ext4", "-q", "-d", str(root), str(disk), _DISK_SIZE)
    finally:
        shutil.rmtree(root, ignore_errors=True)
    kernel, *_ = *system.glob("boot/vmlinuz*"), *system.glob("usr/lib/modules/*/vmlinuz")
    return Image(disk=disk, kernel=kernel, key=key, architecture=_architecture_of(system))


def release_root(release: str, architecture: str = NATIVE) -> Path:
    """Return the root of a bare system with systemd and sshd. amd64 can also make arm64."""
    name = release if architecture == NATIVE else f"{release}-{architecture}"
    return _kept(name, lambda place: _make_system(release, architecture, place)) / "root"


def extended_root(name: str, release: str, script: str, architecture: str = NATIVE) -> Path:
    """Return the root of a bare system in which a script has run, with network access."""

    def make(directory: Path) -> None:
        root, log = directory / "root", directory / "log"
        run_logged(log, "cp", "-a", str(release_root(release, architecture)), str(root))
        _inside(log, root, script)

    return _kept(name, make, script) / "root"


def first_version_root() -> Path:
    """Return a Debian 12 root on which the first release's installer has run."""
    return _kept("first", _make_first_version) / "root"


def _kept(name: str, make: Callable[[Path], None], script: str = "") -> Path:
    recipe = Path(__file__).read_bytes() + (_DOWNLOAD + script).encode()
    made = _KEPT / name / hashlib.sha256(recipe).hexdigest()[:16]
    with building(made.parent):
        if not made.is_dir():
            subprocess.run(["rm", "-rf", "--one-file-system", made.parent], check=True)
            making = made.with_name("making")
            making.mkdir(parents=True)
            make(making)
            making.rename(made)
    return made


def _bootstrap(
    log: Path, root: Path, release: str, packages: str, architecture: str = NATIVE
) -> Path:
    """Create a root directory and return the empty checkout directory in it."""
    flags = ("--skip=cleanup/apt/lists", "--skip=check/qemu", f"--arch={architecture}")
    with _able_to_run(architecture) as prefix:
        bootstrap(log, root, release, packages, *flags, prefix=prefix)
    checkout = root / CHECKOUT.lstrip("/")
    checkout.mkdir()
    return checkout


def _inside(log: Path, root: Path, script: str) -> None:
    architecture = _architecture_of(root)
    tools = () if architecture == NATIVE else cross.with_tools(root, _cross_tools())
    with _able_to_run(architecture) as prefix:
        run_logged(
            log, *tools, "sh", "-ec", _CHROOT, "chroot", str(root), script, prefix=prefix
        )


def _architecture_of(root: Path) -> str:
    query = ["dpkg-query", f"--admindir={root}/var/lib/dpkg", "-Wf", "${Architecture}", "dpkg"]
    return subprocess.check_output(query, text=True)


def _able_to_run(architecture: str) -> AbstractContextManager[Sequence[str]]:
    return nullcontext(()) if architecture == NATIVE else cross.arm64_programs(_cross_tools())


def _cross_tools() -> Path:
    def make(place: Path) -> None:
        bootstrap(place / "log", place / "root", "trixie", cross.TOOLS, "--variant=extract")
        add_interpreter(ROOT, NATIVE, place / "root/python")

    return _kept("cross-tools", make, cross.TOOLS) / "root"


def _make_first_version(directory: Path) -> None:
    root, log, archive = directory / "root", directory / "log", str(directory / "first.tar")
    checkout = _bootstrap(log, root, "bookworm", _BASE)
    run_logged(log, *GIT, "archive", "-o", archive, FIRST)
    run_logged(log, "tar", "-xf", archive, "-C", str(checkout))
    dependencies = f"apt-get -qq install --no-install-recommends {DEPENDENCIES}"
    _inside(log, root, f"{CHECKOUT}/scripts/install --sandbox; {dependencies}")


def _make_system(release: str, architecture: str, directory: Path) -> None:
    root, log = directory / "root", directory / "log"
    _bootstrap(log, root, release, _MACHINE, architecture)
    _inside(log, root, _DOWNLOAD)
    if release == TESTING or architecture != NATIVE:
        return
    pip = (sys.executable, "-m", "pip", "install", "--only-binary=:all:", "--no-compile")
    target = (f"--python-version={PYTHON}", f"--target={root}{TEST_LIBRARIES}")
    run_logged(log, *pip, *target, *_LIBRARIES.split())


def _settle(root: Path, public_key: str) -> None:
    (root / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
    (root / "root/.ssh/authorized_keys").write_text(public_key)
    (root / "etc/hostname").write_text("debian\n")
    (root / "etc/ssh/sshd_config.d/tests.conf").write_text("UsePAM no\nLoginGraceTime 0\n")
    (root / "etc/systemd/system/ssh.service.d").mkdir(exist_ok=True)
    (root / "etc/systemd/system/ssh.service.d/announce.conf").write_text(_ANNOUNCE)
    (root / "etc/systemd/system/eth0.service").write_text(_NETWORK)
