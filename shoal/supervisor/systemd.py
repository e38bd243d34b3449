"""Communicate with systemd, if it runs the supervisor as a unit of `Type=notify`.

The supervisor reports readiness, and has systemd store listening sockets across unit restarts
(sd_notify(3), sd_pid_notify_with_fds(3)). The notify address is removed from the environment,
or etcd would report itself ready.
"""

import contextlib
import fcntl
import os
import socket
import subprocess
from collections.abc import Mapping

import structlog

from shoal.supervisor.host_errors import is_shortage

_log = structlog.get_logger("shoal.supervisor")
_NOTIFY_VARIABLE = "NOTIFY_SOCKET"
_PASSED_VARIABLES = ("LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES")
_QUERY_SECONDS = 5.0
_FIRST_DESCRIPTOR = 3
"""Number of the first descriptor that systemd passes, by convention."""


def _passed_descriptors() -> dict[str, int]:
    """Return the descriptors that systemd has passed, by name."""
    owner, count, names = (os.environ.get(name, "") for name in _PASSED_VARIABLES)
    if owner != str(os.getpid()):
        return {}
    descriptors = range(_FIRST_DESCRIPTOR, _FIRST_DESCRIPTOR + int(count))
    return dict(zip(names.split(":"), descriptors, strict=True)) if names else {}


class Systemd:
    """The connection to systemd; removes systemd's variables from the environment.

    Attributes:
        passed: descriptors that systemd kept for an earlier supervisor process, by name.
    """

    def __init__(self) -> None:
        self._address = os.environ.pop(_NOTIFY_VARIABLE, "")
        self._is_ready_unsent = False
        self.passed = _passed_descriptors()
        for name in _PASSED_VARIABLES:
            os.environ.pop(name, None)
        for descriptor in self.passed.values():
            os.set_inheritable(descriptor, False)

    def notify_ready(self) -> None:
        """Report that this host is ready. May be repeated."""
        self._is_ready_unsent = True
        with contextlib.suppress(OSError):  # the loop calls `send_pending` too
            self.send_pending()

    def send_pending(self) -> None:
        """Report readiness if that is still due: systemd would wait for it for ever.

        Raises:
            OSError: the host lacks memory or descriptors.
        """
        if self._is_ready_unsent:
            if (error := self._notify("READY=1")) is not None and is_shortage(error):
                raise error
            self._is_ready_unsent = False

    def store_descriptor(self, name: str, descriptor: int) -> None:
        """Store a descriptor in systemd until the unit is fully stopped."""
        self._notify(f"FDSTORE=1\nFDNAME={name}", descriptor)

    def remove_descriptor(self, name: str) -> None:
        """Remove a named descriptor from systemd's store."""
        self._notify(f"FDSTOREREMOVE=1\nFDNAME={name}")

    def is_machine_stopping(self) -> bool:
        """Whether the whole machine shuts down, not only this unit."""
        if not self._address:
            return False
        try:
            done = subprocess.run(
                ("systemctl", "is-system-running"),
                capture_output=True,
                timeout=_QUERY_SECONDS,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            _log.warning("cannot ask systemd whether the machine shuts down", reason=str(error))
            return False
        return done.stdout.strip() == b"stopping"

    def extend_timeout(self, seconds: float) -> None:
        """Extend systemd's timeout for the supervisor to exit."""
        self._notify(f"EXTEND_TIMEOUT_USEC={seconds * 1_000_000:.0f}")

    def prepare_exec(self, descriptors: Mapping[str, int]) -> None:
        """Pass systemd's variables and descriptors on across a re-exec."""
        if self._address:
            os.environ[_NOTIFY_VARIABLE] = self._address
        free = _FIRST_DESCRIPTOR + len(descriptors)
        copies = [
            fcntl.fcntl(descriptor, fcntl.F_DUPFD, free) for descriptor in descriptors.values()
        ]
        for number, copy in enumerate(copies, _FIRST_DESCRIPTOR):
            os.dup2(copy, number, inheritable=True)
            os.close(copy)
        passed = (str(os.getpid()), str(len(descriptors)), ":".join(descriptors))
        os.environ.update(zip(_PASSED_VARIABLES, passed, strict=True))

    def _notify(self, message: str, *descriptors: int) -> OSError | None:
        """Send one datagram if systemd runs the supervisor; log and return an error."""
        if not self._address:
            return None
        address = self._address
        if address.startswith("@"):  # an abstract socket, which is not a file
            address = "\0" + address[1:]
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket:
                notify_socket.connect(address)
                socket.send_fds(notify_socket, [message.encode()], descriptors)
        except OSError as error:
            _log.warning("systemd not notified", message=message, reason=str(error))
            return error
        return None
