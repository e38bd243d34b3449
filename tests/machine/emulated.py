"""A whole emulated machine: Debian's own kernel and systemd, reached by ssh over loopback.

In software alone, so that it runs wherever the tests do; two processors are about as fast as a
small board's, and slower beside other tests. Bounds of time only end what would never come.
Nothing that it changes stays: the disk is thrown away with it.
"""

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from typing_extensions import override

from tests.loopback import free_port
from tests.machine.image import CHECKOUT, ROOT, Image, sources
from tests.scratch_system import Shell

_BOOT_SECONDS = 900.0
_MEMORY_MB = 3072


class Machine(Shell):
    """A machine that runs. `port` on loopback leads to its ssh."""

    def __init__(self, image: Image, directory: Path) -> None:
        self._image = image
        self._console = directory / "console"
        self._port = free_port()
        # One connection for all commands: to agree on keys takes the machine a second.
        self._control = directory / "ssh"
        self._line: subprocess.Popen[bytes] | None = None
        self._disk = directory / "disk"
        subprocess.run(["cp", "--sparse=always", image.disk, self._disk], check=True)
        self._process = self._switch_on()

    def _switch_on(self) -> "subprocess.Popen[bytes]":
        """Start an emulator for one boot; after a reset it would be several times slower."""
        image = self._image
        network = f"user,id=n0,restrict=on,hostfwd=tcp:127.0.0.1:{self._port}-:22"
        # Vector instructions and the kernel's mitigations are slow to emulate.
        command = ["qemu-system-x86_64", "-accel", "tcg,thread=multi", "-cpu", "Nehalem"]
        command += ["-smp", "2", "-m", str(_MEMORY_MB), "-nographic", "-monitor", "none"]
        command += ["-no-reboot", "-vga", "none"]
        command += ["-kernel", str(image.kernel), "-initrd", str(image.initrd)]
        command += ["-append", "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off"]
        command += ["-drive", f"file={self._disk},format=raw,if=virtio,cache=unsafe"]
        command += ["-netdev", network, "-device", "virtio-net-pci,netdev=n0"]
        with self._console.open("ab") as console:
            return subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=console, stderr=console
            )

    def await_boot(self) -> None:
        """Until one can log in."""
        deadline = time.monotonic() + _BOOT_SECONDS
        while not self._answers():
            alive = self._process.poll() is None and time.monotonic() < deadline
            assert alive, self._console.read_text(errors="replace")[-3000:]
            time.sleep(1)
        self._line = subprocess.Popen(
            self._command("-M", "-N"), stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def cut_power(self) -> None:
        """At once, nothing is written any more; it boots again."""
        self._boot_anew("echo 1 > /proc/sys/kernel/sysrq; echo b > /proc/sysrq-trigger")

    def reboot(self) -> None:
        """In order, as an administrator does it."""
        self._boot_anew("systemctl reboot")

    def _boot_anew(self, order: str) -> None:
        self._hang_up()
        self._shell(order, _BOOT_SECONDS)  # its connection may end with the machine
        self._process.wait(_BOOT_SECONDS)
        self._process = self._switch_on()
        self.await_boot()

    def _answers(self) -> bool:
        try:
            return self._ssh("true", 10).returncode == 0
        except subprocess.TimeoutExpired:
            return False

    def bring(self, package: Path) -> None:
        """Have the package there, and the tests of this checkout with their images."""
        names = [*sources(), *_images()]
        packed = subprocess.run(
            ["tar", "-c", "--null", "-T", "-", "-C", package.parent, package.name],
            input="\0".join(names).encode(),
            cwd=ROOT,
            check=True,
            capture_output=True,
        ).stdout
        done = subprocess.run(
            self._command(remote=f"tar -x -C {CHECKOUT}"),
            input=packed,
            check=False,
            timeout=600,
        )
        assert done.returncode == 0

    def end(self) -> None:
        """Switch it off. Idempotent."""
        self._hang_up()
        self._process.kill()
        self._process.wait()
        self._disk.unlink(missing_ok=True)

    def _hang_up(self) -> None:
        """End the connection that all commands share."""
        if self._line is not None:
            self._line.terminate()
            self._line.wait()
            self._line = None

    @override
    def _shell(self, script: str, seconds: float) -> subprocess.CompletedProcess[str]:
        return self._ssh(f"set -e; cd {CHECKOUT}; export {_ENVIRONMENT}\n{script}", seconds)

    def _ssh(self, script: str, seconds: float) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self._command(remote="bash -s"),
            input=script,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=seconds,
            check=False,
        )

    def _command(self, *flags: str, remote: str = "") -> list[str]:
        options = {
            "StrictHostKeyChecking": "no",
            "UserKnownHostsFile": "/dev/null",
            "LogLevel": "ERROR",
            "ConnectTimeout": "5",
            "BatchMode": "yes",
            "ControlPath": str(self._control),
        }
        said = [word for item in options.items() for word in ("-o", "=".join(item))]
        key = ["-F", "none", "-i", str(self._image.key), "-p", str(self._port)]
        return ["ssh", *key, *said, *flags, "root@127.0.0.1", *filter(None, [remote])]


_ENVIRONMENT = "DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8"


@contextlib.contextmanager
def running(image: Image, package: Path, directory: Path) -> Iterator[Machine]:
    """A machine that has booted, with the package still to be installed."""
    machine = Machine(image, directory)
    try:
        machine.await_boot()
        machine.bring(package)
        yield machine
    finally:
        machine.end()


def _images() -> list[str]:
    return [str(each.relative_to(ROOT)) for each in (ROOT / "build/images").glob("*.tar")]
