"""Bare Debian systems, as directories and as disks to be emulated.

They are made in a minute or two each, and kept in `build/machine` until their recipe changes.
The systems have no network later, so apt's cache has what they are going to install.
"""

import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from msgspec import Struct

from shoal.cli.install.packages import HOST_PACKAGES
from tests.upgrade.versions import FIRST

ROOT = Path(__file__).parents[2]
CHECKOUT = "/opt/shoal"
_KEPT = ROOT / "build" / "machine"
RELEASES = {"bookworm": "3.11", "trixie": "3.13"}
"""Debian 12 and 13, with their Pythons."""
TEST_PACKAGES = "conntrack curl iptables"
TEST_LIBRARIES = "/opt/test-libraries"
_LIBRARIES = "pytest pytest-asyncio pytest-timeout looptime hypothesis blockbuster dnslib"
_BASE = "systemd-sysv,iproute2,ca-certificates"
_MACHINE = f"{_BASE},busybox-static,linux-image-amd64,openssh-server,dbus,udev,kmod"
_DOWNLOAD = f"""apt-get -qq update
apt-get -qq install --download-only python3 {" ".join(HOST_PACKAGES)} {TEST_PACKAGES}"""
_DISK_BYTES = 8 << 30
_FSTAB = "/dev/vda / ext4 defaults 0 1\n"
_NETWORK = "[Match]\nName=en* eth*\n[Network]\nDHCP=yes\n"
# In a mount namespace of its own, so that nothing stays mounted however this ends.
_CHROOT = """
for each in proc sys dev; do mount --rbind /$each "$1/$each"; done
exec chroot "$1" sh -ec "$2"
"""
_GIT = ("git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT))


class Image(Struct, frozen=True, kw_only=True):
    """What a machine is started with; `key` is root's there."""

    disk: Path
    kernel: Path
    initrd: Path
    key: Path


def sources() -> list[str]:
    """What tests need of this checkout. The programs are left out: they are the package's."""
    command = [*_GIT, "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    command += ["tests", "scripts", "deploy/images", "pyproject.toml"]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    return [n for n in listed.stdout.split("\0") if n and (ROOT / n).exists()]


def image(release: str) -> Image:
    """A machine's disk without Shoal, and without what that depends on."""
    made = _kept(release, lambda directory: _make_disk(release, directory))
    return Image(
        disk=made / "disk", kernel=made / "vmlinuz", initrd=made / "initrd", key=made / "key"
    )


def first_version_root() -> Path:
    """A Debian 12 on which the first version's own installer has run, in a checkout."""
    return _kept("first", _make_first_version) / "root"


def _kept(name: str, make: Callable[[Path], None]) -> Path:
    recipe = Path(__file__).read_bytes() + _DOWNLOAD.encode()
    made = _KEPT / name / hashlib.sha256(recipe).hexdigest()[:16]
    if not made.is_dir():
        shutil.rmtree(made.parent, ignore_errors=True)
        making = made.with_name("making")
        making.mkdir(parents=True)
        make(making)
        making.rename(made)
    return made


def _bootstrap(log: Path, root: Path, release: str, packages: str) -> Path:
    """Make a root directory, and return the empty place of the checkout in it."""
    _run(log, "mmdebstrap", "--variant=minbase", f"--include={packages}", release, str(root))
    _as_here(root)
    checkout = root / CHECKOUT.lstrip("/")
    checkout.mkdir()
    return checkout


def _inside(log: Path, root: Path, script: str) -> None:
    _run(log, "unshare", "--mount", "sh", "-ec", _CHROOT, "chroot", str(root), script)


def _make_first_version(directory: Path) -> None:
    root, log, archive = directory / "root", directory / "log", str(directory / "first.tar")
    checkout = _bootstrap(log, root, "bookworm", _BASE)
    _run(log, *_GIT, "archive", "-o", archive, FIRST)
    _run(log, "tar", "-xf", archive, "-C", str(checkout))
    dependencies = f"apt-get -qq install --no-install-recommends {' '.join(HOST_PACKAGES)}"
    _inside(log, root, f"{CHECKOUT}/scripts/install --sandbox; {dependencies}")


def _make_disk(release: str, directory: Path) -> None:
    root, log = directory / "root", directory / "log"
    _bootstrap(log, root, release, _MACHINE)
    _inside(log, root, _DOWNLOAD)
    pip = (sys.executable, "-m", "pip", "install", "--only-binary=:all:")
    target = (f"--python-version={RELEASES[release]}", f"--target={root}{TEST_LIBRARIES}")
    _run(log, *pip, *target, *_LIBRARIES.split())
    key = directory / "key"
    _run(log, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key))
    _settle(root, key.with_name("key.pub").read_text())
    for name in ("vmlinuz", "initrd"):
        found = next((root / "boot").glob(f"{name}*"))
        shutil.copy(found, directory / name)
    disk = directory / "disk"
    with disk.open("wb") as file:
        file.truncate(_DISK_BYTES)
    _run(log, "mkfs.ext4", "-q", "-d", str(root), str(disk))
    shutil.rmtree(root)


def _as_here(root: Path) -> None:
    """Packages are fetched there as they are on this machine."""
    kept = ("etc/resolv.conf", "etc/ssl/certs/ca-certificates.crt", "etc/pip.conf")
    for each in (*kept, *(f"etc/apt/apt.conf.d/{p.name}" for p in _apt_settings())):
        if Path("/", each).exists():
            (root / each).unlink(missing_ok=True)
            shutil.copy(Path("/", each), root / each)


def _apt_settings() -> list[Path]:
    """Those of ways and signatures; others are about this machine's own packages."""
    places = Path("/etc/apt/apt.conf.d").glob("*")
    words = ("Acquire::", "APT::Get::AllowUnauthenticated")
    return [each for each in places if any(word in each.read_text() for word in words)]


def _settle(root: Path, public_key: str) -> None:
    (root / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
    (root / "root/.ssh/authorized_keys").write_text(public_key)
    (root / "etc/hostname").write_text("debian\n")
    (root / "etc/fstab").write_text(_FSTAB)
    (root / "etc/systemd/network/80-any.network").write_text(_NETWORK)
    subprocess.run(
        ["chroot", root, "systemctl", "enable", "systemd-networkd", "ssh"],
        check=True,
        capture_output=True,
    )


def _run(log: Path, *command: str) -> None:
    environment = {**os.environ, "HOME": "/root", "LC_ALL": "C.UTF-8"}
    environment["PATH"] = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    with log.open("ab") as file:
        done = subprocess.run(
            command, stdout=file, stderr=subprocess.STDOUT, env=environment, check=False
        )
    assert done.returncode == 0, f"{command[0]} failed:\n{log.read_text()[-3000:]}"


if __name__ == "__main__":
    for each in RELEASES:
        image(each)
