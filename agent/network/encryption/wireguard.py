"""Creates and configures WireGuard devices, in the kernel or with `wireguard-go`.

`wireguard-go` is used if the kernel has no WireGuard. Like a kernel device it outlives the
agent, and it exits when its device is deleted. `wg` configures both kinds. Blocking; runs in
the network's thread, and so in the host's network namespace.
"""

import base64
import errno
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from shutil import which

import msgspec
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from agent.network.netlink import link_requests
from agent.network.netlink.channel import Channel
from shoal.common.clock import monotonic
from shoal.common.linux.new_session import spawn_in_new_session
from shoal.model.errors import FailedPrecondition, Internal

_SOCKETS = Path("/run/wireguard")
_COMMAND_SECONDS = 5.0
_INSTALL_HINT = (
    "install Debian's wireguard-tools, and wireguard-go where the kernel has no WireGuard"
)


def new_private_key() -> str:
    """Return a new private key in base64, as `wg` writes it."""
    raw, encoding = serialization.PrivateFormat.Raw, serialization.Encoding.Raw
    key = X25519PrivateKey.generate()
    return _base64(key.private_bytes(encoding, raw, serialization.NoEncryption()))


def public_key(private_key: str) -> str:
    """Return the public key of a private key."""
    key = X25519PrivateKey.from_private_bytes(base64.b64decode(private_key)).public_key()
    raw, encoding = serialization.PublicFormat.Raw, serialization.Encoding.Raw
    return _base64(key.public_bytes(encoding, raw))


def _base64(key: bytes) -> str:
    return base64.b64encode(key).decode()


class DeviceState(msgspec.Struct, frozen=True, kw_only=True):
    """The current state of a device.

    Attributes:
        private_key: "" while it has none.
        port: the listen port; 0 if it is not listening.
        peers: public key -> the addresses that it may send from.
        handshakes: public key -> Unix time of its last handshake; 0 is never.
        endpoints: public key -> its endpoint, for the peers that have one.
        keepalives: the public keys of the peers that are sent keepalives.
        received: public key -> the bytes received from it.
    """

    private_key: str
    port: int
    peers: Mapping[str, str]
    handshakes: Mapping[str, float]
    endpoints: Mapping[str, str] = {}
    keepalives: frozenset[str] = frozenset()
    received: Mapping[str, int] = {}


class WireGuard:
    """Creates, configures and deletes devices by name.

    `needed_by` starts the error messages that name something missing.
    """

    def __init__(self, channel: Channel, needed_by: str = "encrypted networks need") -> None:
        self._needed_by = needed_by
        self._channel = channel
        self._programs: dict[str, int] = {}

    def check_installed(self) -> None:
        """Raise FailedPrecondition without the program `wg`."""
        if which("wg") is None:
            raise FailedPrecondition(f"{self._needed_by} the program wg: {_INSTALL_HINT}")

    def create(self, name: str, mtu: int) -> None:
        """Create a missing device; FailedPrecondition without kernel or userspace WireGuard."""
        self.check_installed()
        if self._answers(name):
            return
        self.delete(name)  # its wireguard-go has exited, or it is not a WireGuard device
        try:
            self._channel.apply([link_requests.new_device(name, "wireguard", mtu)])
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.ENODEV):
                raise
            self._start_program(name)

    def _start_program(self, name: str) -> None:
        program = which("wireguard-go")
        if program is None:
            raise FailedPrecondition(
                f"{self._needed_by} WireGuard, which this host's kernel lacks: {_INSTALL_HINT}"
            )
        # It must outlive the agent. `-f`: it stays our child, so we see its exit code.
        running = spawn_in_new_session(
            [program, "-f", name],
            {"PATH": os.environ.get("PATH", ""), "WG_I_PREFER_BUGGY_USERSPACE": "1"},
        )
        self._programs[name] = running
        deadline = monotonic() + _COMMAND_SECONDS
        while not _is_listening(name):
            code = _exit_code(running)
            if code is not None:
                del self._programs[name]
                raise FailedPrecondition(
                    f"wireguard-go exited with code {code} while creating {name}: check that"
                    " /dev/net/tun exists"
                )
            if monotonic() > deadline:
                raise FailedPrecondition(f"wireguard-go timed out while creating {name}")
            time.sleep(0.01)

    def _answers(self, name: str) -> bool:
        return _wg("show", name, "listen-port").returncode == 0

    def configure(self, name: str, text: str) -> None:
        """Apply a WireGuard config with `wg syncconf`; unchanged peers are untouched."""
        done = _wg("syncconf", name, "/dev/stdin", stdin=text)
        if done.returncode == 0:
            return
        said = done.stderr.strip()
        if "in use" in said:
            port = text.partition("ListenPort = ")[2].partition("\n")[0]
            raise FailedPrecondition(
                f"{self._needed_by} UDP port {port}, which another program is using on"
                " this host"
            )
        raise Internal(f"wg refused the configuration of {name}: {said}")

    def change_peers(self, name: str, text: str, removed: Iterable[str]) -> None:
        """Add or update the peers in config `text`, and remove the `removed` keys.

        Unlike `configure`, this sets no port, because `wireguard-go` would reopen it and lose
        packets.
        """
        removals = [word for key in removed for word in ("peer", key, "remove")]
        done = _wg("addconf", name, "/dev/stdin", stdin=text)
        if done.returncode == 0 and removals:
            done = _wg("set", name, *removals)
        if done.returncode != 0:
            raise Internal(f"wg refused the peers of {name}: {done.stderr.strip()}")

    def set_peers(self, name: str, words: Iterable[str]) -> None:
        """Run `wg set`, which can remove a peer and add it again in one step."""
        done = _wg("set", name, *words)
        if done.returncode != 0:
            raise Internal(f"wg refused the peers of {name}: {done.stderr.strip()}")

    def find(self, name: str) -> DeviceState | None:
        """Return the device's state; None if it does not exist or does not answer."""
        done = _wg("show", name, "dump")
        if done.returncode != 0 or not done.stdout:
            return None
        first, *rest = [line.split("\t") for line in done.stdout.splitlines()]
        return DeviceState(
            private_key="" if first[0] == "(none)" else first[0],
            port=int(first[2]),
            peers={row[0]: row[3] for row in rest},
            handshakes={row[0]: float(row[4]) for row in rest},
            endpoints={row[0]: row[2] for row in rest if row[2] != "(none)"},
            keepalives=frozenset(row[0] for row in rest if row[7] != "off"),
            received={row[0]: int(row[5]) for row in rest},
        )

    def delete(self, name: str) -> None:
        """Delete a device, which also stops its `wireguard-go`. Idempotent."""
        self._channel.apply([link_requests.delete_link(name)])
        running = self._programs.pop(name, None)
        if running is not None:
            deadline = monotonic() + _COMMAND_SECONDS
            while _exit_code(running) is None:
                if monotonic() > deadline:
                    os.kill(running, signal.SIGKILL)
                time.sleep(0.005)
        (_SOCKETS / f"{name}.sock").unlink(missing_ok=True)


def _is_listening(name: str) -> bool:
    """Whether a device's `wireguard-go` has started.

    `wg` cannot be asked: it deletes a socket that does not listen yet, which ends the program.
    """
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(_COMMAND_SECONDS)
        return probe.connect_ex(str(_SOCKETS / f"{name}.sock")) == 0


def _exit_code(pid: int) -> int | None:
    """Return a child's exit code; None while it runs."""
    try:
        found, status = os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        return 0  # another caller has already waited for it
    return os.waitstatus_to_exitcode(status) if found else None


def _wg(*words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    command = ["wg", *words]
    try:
        return subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=_COMMAND_SECONDS,
            check=False,
        )
    except FileNotFoundError:
        return subprocess.CompletedProcess(command, 127, "", "wg is not installed")
    except subprocess.TimeoutExpired:
        return subprocess.CompletedProcess(command, 124, "", "timed out")
