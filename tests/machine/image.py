"""A disk with a plain Debian 12 and what `scripts/install` puts there, to be emulated.

Made of Debian's packages in a minute or two, and kept in `build/machine` until what is to be
installed changes. The sources are not part of it: they are brought when the machine runs.
"""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from msgspec import Struct

ROOT = Path(__file__).parents[2]
CHECKOUT = "/opt/shoal"
_KEPT = ROOT / "build" / "machine"
_RELEASE = "bookworm"
_PACKAGES = (
    *("systemd-sysv", "linux-image-amd64", "openssh-server", "iproute2", "ca-certificates"),
    *("dbus", "udev", "kmod"),
)
_DISK_BYTES = 8 << 30
_FSTAB = "/dev/vda / ext4 defaults 0 1\n"
_NETWORK = "[Match]\nName=en* eth*\n[Network]\nDHCP=yes\n"
# In a mount namespace of its own, so that nothing stays mounted however this ends.
# Collecting tests compiles pytest's plugins, which takes the emulated machine a long time.
_INSTALL = f"""
for each in proc sys dev; do mount --rbind /$each "$1/$each"; done
exec chroot "$1" sh -ec 'cd {CHECKOUT} && ./scripts/install --dev
    .venv/bin/pytest -qq --collect-only tests/contract tests/integration'
"""


class Image(Struct, frozen=True, kw_only=True):
    """What a machine is started with; `key` is root's there."""

    disk: Path
    kernel: Path
    initrd: Path
    key: Path


def sources() -> list[str]:
    """The files of this checkout, as they are now, by their names in it."""
    command = ["git", "-c", f"safe.directory={ROOT}", "ls-files", "-z"]
    command += ["--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    return [n for n in listed.stdout.split("\0") if n and (ROOT / n).exists()]


def image() -> Image:
    """The image, made if there is none of what is installed now."""
    made = _KEPT / _key()
    if not made.is_dir():
        shutil.rmtree(_KEPT, ignore_errors=True)
        making = _KEPT / "making"
        making.mkdir(parents=True)
        _make(making)
        making.rename(made)
    return Image(
        disk=made / "disk", kernel=made / "vmlinuz", initrd=made / "initrd", key=made / "key"
    )


def _key() -> str:
    parts = [ROOT / "pyproject.toml", ROOT / "scripts" / "install", Path(__file__)]
    return hashlib.sha256(b"\0".join(each.read_bytes() for each in parts)).hexdigest()[:16]


def _make(directory: Path) -> None:
    root = directory / "root"
    log = directory / "log"
    packages = f"--include={','.join(_PACKAGES)}"
    _run(log, "mmdebstrap", "--variant=minbase", packages, _RELEASE, str(root))
    checkout = root / CHECKOUT.lstrip("/")
    for each in sources():
        (checkout / each).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / each, checkout / each)
    _as_here(root)
    _run(log, "unshare", "--mount", "sh", "-ec", _INSTALL, "install", str(root))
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
    image()
