"""Creates minimal Debian root directories that reach the same mirrors as this machine."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).parents[2]
ENDS_WITH_CALLER = ("setpriv", "--pdeathsig", "KILL")
# No mount or process outlives the command or its caller, however they exit.
# Debian 13's mmdebstrap would also make all mounts of the machine private.
_CONFINED = (*ENDS_WITH_CALLER, "unshare", "--mount-proc", "--pid", "--kill-child")


def bootstrap(
    log: Path, root: Path, release: str, packages: str, *flags: str, prefix: Sequence[str] = ()
) -> None:
    """Create a root directory with apt and these packages, separated by commas."""
    minimal = ("--variant=minbase", f"--include={packages}")
    settings = (f"--aptopt={file}" for file in _apt_settings())
    run_logged(
        log, "mmdebstrap", *minimal, *settings, *flags, release, str(root), prefix=prefix
    )
    _as_here(root)


def run_logged(log: Path, *command: str, prefix: Sequence[str] = ()) -> None:
    """Run a command in the checkout; on failure, raise AssertionError with the log's end.

    `prefix` can enter a user namespace, which then owns the command's other namespaces.
    """
    with log.open("ab") as file:
        done = subprocess.run(
            (*prefix, *_CONFINED, *command),
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
            env=root_environment(),
            check=False,
        )
    assert done.returncode == 0, f"{command[0]} failed:\n{log.read_text()[-3000:]}"


def root_environment() -> dict[str, str]:
    """Return root's variables on a new system, with this machine's proxies and mirrors."""
    own = ("PYTHON", "PYTEST_", "VIRTUAL_ENV")
    return {name: value for name, value in os.environ.items() if not name.startswith(own)} | {
        "HOME": "/root",
        "LC_ALL": "C.UTF-8",
        "TMPDIR": "/tmp",
        "DEBIAN_FRONTEND": "noninteractive",
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    }


def _as_here(root: Path) -> None:
    """Copy this machine's DNS, CA, pip and apt settings into the root."""
    named = ("/etc/resolv.conf", "/etc/ssl/certs/ca-certificates.crt", "/etc/pip.conf")
    authorities = Path("/usr/local/share/ca-certificates").glob("*.crt")
    for file in (*map(Path, named), *authorities, *_apt_settings()):
        if file.exists():
            copy = root / file.relative_to("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.unlink(missing_ok=True)
            shutil.copy(file, copy)


def _apt_settings() -> list[Path]:
    """List apt's download and signature settings; others are machine-specific."""
    places = Path("/etc/apt/apt.conf.d").glob("*")
    words = ("Acquire::", "APT::Get::AllowUnauthenticated")
    return [file for file in places if any(word in file.read_text() for word in words)]
