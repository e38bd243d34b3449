"""A newly installed Debian with git, its Python and a clone of this checkout, on this kernel.

Only its files are its own. It shares processes, control groups and the network with this
machine, so commands in it can download packages and run sandboxes.
"""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.runner.results import REPORTS, Result
from tests.systems import host_versions
from tests.systems.debian_root import ENDS_WITH_CALLER, bootstrap, root_environment, run_logged
from tests.systems.packages import GIT, checkout_files

DEBIAN_12, DEBIAN_13, DEBIAN_TESTING = "bookworm", "trixie", "testing"
_CHECKOUT = "root/shoal"
# Unlike chroot, pivot_root lets runc work. /run/lock keeps the subnets of all sandboxes apart.
_ENTER = f"""
mount --bind "$1" "$1"; cd "$1"
for name in proc sys dev; do mount --rbind /$name $name; done
mount -t tmpfs -o mode=755 none run; mkdir run/lock; mount --bind /run/lock run/lock
pivot_root . mnt; cd /{_CHECKOUT}; umount -l /mnt
mount --make-rshared /
exec sh -ec "$2"
"""
_REMOVE_SANDBOXES = """
for record in /var/lib/shoal-sandbox/*/sandbox.json; do
    [ ! -e "$record" ] || .venv/bin/shoal sandbox down --name "$(basename "${record%/*}")"
done
"""


class FreshDebian:
    """A system whose root directory is `root`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.checkout = root / _CHECKOUT

    def run(self, script: str) -> None:
        """Run a script as root in the checkout. Its output goes to this process's."""
        enter = ("unshare", "--mount", "sh", "-ec", _ENTER, "enter", str(self.root))
        shell = subprocess.Popen(
            (*ENDS_WITH_CALLER, *enter, script),
            env=root_environment(),
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            assert shell.wait() == 0, f"exit status {shell.returncode}: {script}"
        finally:
            if shell.poll() is None:  # an interrupted test lets the script clean up
                os.killpg(shell.pid, signal.SIGINT)
                shell.wait()

    def replace_clone_with_archive(self) -> None:
        """Leave what a download of the source has: no history, and a system without git."""
        self.run("rm -rf .git; apt-get -qq -y purge git")

    def print_versions(self) -> None:
        self.run(host_versions.SCRIPT)

    def assert_no_test_was_left_out(self, *, except_for: str | None = None) -> None:
        """Outside CI, a run succeeds even if it skips tests for a missing program."""
        reports = sorted((self.checkout / REPORTS).glob("*.xml"))
        assert reports
        for report in reports:
            result = Result(report.stem, 0, 0)
            result.read_report(report)
            for reason in [r for r in result.skips if except_for and except_for in r]:
                del result.skips[reason]
            assert result.is_complete, f"{result.title} has skipped tests: {result.skips}"


@contextmanager
def fresh_debian(release: str, directory: Path) -> Iterator[FreshDebian]:
    """Create the system in a directory, and delete it afterwards."""
    try:
        system = create(release, directory)
        try:
            yield system
        finally:
            system.run(_REMOVE_SANDBOXES)
    finally:
        subprocess.run(["rm", "-rf", "--one-file-system", directory / "root"], check=True)


def create(release: str, directory: Path) -> FreshDebian:
    """The clone has this checkout's uncommitted changes, but none of its ignored files."""
    system, log = FreshDebian(directory / "root"), directory / "log"
    bootstrap(log, system.root, release, "git,python3,ca-certificates")
    # An installer writes this file; no package has it.
    (system.root / "etc/hosts").write_text(Path("/etc/hosts").read_text())
    clone = str(system.checkout)
    run_logged(log, *GIT, "clone", "--quiet", "--no-checkout", "--no-hardlinks", ".", clone)
    run_logged(log, "git", "-C", clone, "reset", "--quiet")
    run_logged(log, "cp", "--preserve=mode", "--parents", *checkout_files(), clone)
    return system
