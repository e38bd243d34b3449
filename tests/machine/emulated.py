"""An emulated machine with Debian's kernel and systemd, reached by ssh over loopback.

Emulation is in software, so it runs anywhere. While busy, its clock counts instructions, so
load from other tests causes no timeouts inside it.
"""

import contextlib
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import override

from tests.loopback import free_port
from tests.machine.image import CHECKOUT, READY, Image
from tests.polling import eventually
from tests.systems.debian_root import ENDS_WITH_CALLER
from tests.systems.laptop import SSH_OPTIONS, Laptop
from tests.systems.scratch_system import Shell

_MEMORY_MB = 2048
_BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
_UNTIL = """
until said=$({script}); do [ $SECONDS -lt {seconds:.0f} ] || exit 1; sleep 1; done
echo "$said"
"""
_KERNEL_FLAGS = (
    "root=/dev/nvme0n1 rootwait rw panic=-1 quiet net.ifnames=0",
    # All of this is slow to emulate. Code at the same address is translated only once.
    "mitigations=off init_on_alloc=0 norandmaps nokaslr cryptomgr.notests nowatchdog",
    "lsm=capability,yama,apparmor no_timer_check i8042.nokbd i8042.noaux",
)
# Vector instructions and pointer authentication are slow to emulate, so the CPUs are old.
_EMULATORS = {
    "amd64": "qemu-system-x86_64 -cpu Nehalem,+rdrand",
    "arm64": "qemu-system-aarch64 -machine virt -cpu cortex-a72",
}
_CONSOLES = {"amd64": "ttyS0", "arm64": "ttyAMA0"}


class Machine(Shell):
    """A running machine. A loopback port is forwarded to its ssh server.

    With `tap`, the descriptor of a tap device, it also has an `eth1` on that link.

    Attributes:
        ports: the loopback port that is forwarded to each further `ADDRESS:PORT` on its LAN.
    """

    patience = 3600

    def __init__(
        self,
        image: Image,
        directory: Path,
        memory_mb: int,
        forwarded: Sequence[str] = (),
        tap: int | None = None,
    ) -> None:
        self.ports = {target: free_port() for target in forwarded}
        self._image = image
        self._tap = tap
        self._memory_mb = memory_mb
        self._console = directory / "console"
        self._port = free_port()
        # One connection for all commands: a key exchange takes the machine a second.
        self._control = directory / "ssh"
        self._line: subprocess.Popen[bytes] | None = None
        self._process = self._switch_on()

    def _switch_on(self) -> subprocess.Popen[bytes]:
        """Start an emulator for one boot; after a reset it would be several times slower."""
        image = self._image
        network = f"user,id=n0,restrict=on,hostfwd=tcp:127.0.0.1:{self._port}-:22"
        network += "".join(f",hostfwd=tcp:127.0.0.1:{p}-{to}" for to, p in self.ports.items())
        flags = " ".join((*_KERNEL_FLAGS, f"console={_CONSOLES[image.architecture]}"))
        command = [*_EMULATORS[image.architecture].split(), "-accel", "tcg"]
        command += ["-icount", "shift=0", "-m", str(self._memory_mb), "-no-reboot"]
        command += ["-nodefaults", "-display", "none", "-serial", "stdio"]
        command += ["-kernel", str(image.kernel), "-append", flags]
        command += ["-drive", f"id=d0,file={image.disk},format=raw,if=none,cache=unsafe"]
        command += ["-device", "nvme,drive=d0,serial=0"]
        command += ["-netdev", network, "-device", "virtio-net-pci,netdev=n0"]
        if self._tap is not None:
            command += ["-netdev", f"tap,id=n1,fd={self._tap}"]
            command += ["-device", "virtio-net-pci,netdev=n1"]
        with self._console.open("wb") as console:
            return subprocess.Popen(
                [*ENDS_WITH_CALLER, *command],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                pass_fds=[] if self._tap is None else [self._tap],
            )

    def await_boot(self) -> None:
        """Wait until ssh logins work."""
        self._await(lambda: READY.encode() in self._console.read_bytes())
        self._line = subprocess.Popen(
            self._command("-M", "-N"), stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        line = self._line
        self._await(lambda: self._control.exists() or line.poll() is not None)

    def _await(self, condition: Callable[[], bool]) -> None:
        def console() -> str:
            return self._console.read_text(errors="replace")[-3000:]

        eventually(
            lambda: condition() or self._process.poll() is not None,
            seconds=self.patience,
            details=console,
        )
        assert condition(), console()

    @override
    def until(self, script: str, seconds: float = 300) -> str:
        """Retry a script until it succeeds; `seconds` is on the machine's clock."""
        return self.run(_UNTIL.format(script=script, seconds=seconds))

    def cut_power(self) -> None:
        """Reset the machine without syncing its disk, and boot it again."""
        self._boot_anew("echo 1 > /proc/sys/kernel/sysrq; echo b > /proc/sysrq-trigger")

    def reboot(self) -> None:
        """Reboot cleanly, as an administrator would."""
        self._boot_anew("systemctl reboot")

    def reboot_from(self, laptop: Laptop, *flags: str) -> None:
        """Reboot with the laptop's `shoal node reboot`, which must outlast it and succeed."""
        boot = self.run(_BOOT_ID)
        with laptop.running("node", "reboot", *flags) as command:
            self._await_reboot(unless=lambda: command.poll() is not None)
            said, _ = command.communicate()
        assert command.returncode == 0, said
        assert "Rebooted 1 node." in said
        assert self.run(_BOOT_ID) != boot

    def _boot_anew(self, order: str) -> None:
        self._shell(order, self.patience)  # the connection may drop as the machine stops
        self._await_reboot()

    def _await_reboot(self, unless: Callable[[], bool] = lambda: False) -> None:
        """Wait until the machine resets itself, and boot it again."""
        eventually(
            lambda: self._process.poll() is not None or unless(),
            seconds=self.patience,
            details=lambda: "the machine has not reset itself",
        )
        if self._process.poll() is None:
            return
        self._hang_up()
        self._process = self._switch_on()
        self.await_boot()

    def end(self) -> None:
        """Power off the machine. Idempotent."""
        self._hang_up()
        self._process.kill()
        self._process.wait()
        self._image.disk.unlink(missing_ok=True)

    def _hang_up(self) -> None:
        """Close the ssh connection that all commands share."""
        if self._line is not None:
            self._line.kill()  # a busy ssh may notice SIGTERM only at its next keepalive
            self._line.wait()
            self._control.unlink(missing_ok=True)
            self._line = None

    @override
    def _shell(self, script: str, seconds: float) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self._command(remote="bash -s"),
            input=f"set -e; cd {CHECKOUT}; export {_ENVIRONMENT}\n{script}",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=seconds,
            check=False,
        )

    @property
    def ssh_options(self) -> dict[str, str]:
        """The settings for `ssh_config` that log in as root."""
        address = {"HostName": "127.0.0.1", "Port": str(self._port)}
        return {**SSH_OPTIONS, **address, "IdentityFile": str(self._image.key)}

    def _command(self, *flags: str, remote: str = "") -> list[str]:
        options = {**self.ssh_options, "LogLevel": "ERROR", "ControlPath": str(self._control)}
        said = [word for item in options.items() for word in ("-o", "=".join(item))]
        return ["ssh", "-F", "none", *said, *flags, "root@127.0.0.1", *filter(None, [remote])]


_ENVIRONMENT = "DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8"


@contextlib.contextmanager
def running(
    image: Image,
    directory: Path,
    memory_mb: int = _MEMORY_MB,
    forwarded: Sequence[str] = (),
    tap: int | None = None,
) -> Iterator[Machine]:
    """Boot a machine on which the package is not installed yet."""
    machine = Machine(image, directory, memory_mb, forwarded, tap)
    try:
        machine.await_boot()
        yield machine
    finally:
        machine.end()
