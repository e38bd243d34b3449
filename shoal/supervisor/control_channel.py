"""The supervisor's control channels to its children, and the agent's saved descriptors.

Each fork of agent or manager creates a new channel. Nothing here blocks.
"""

import contextlib
import os
import socket
from collections.abc import Mapping

import msgspec
import structlog

from shoal.common.host.supervisor_messages import (
    MAX_DESCRIPTORS,
    MAX_KEPT,
    MAX_MESSAGE,
    NumberedRequest,
    Reply,
)
from shoal.common.linux.descriptor_passing import receive_descriptors
from shoal.supervisor.host_errors import is_shortage

_log = structlog.get_logger("shoal.supervisor")


class ControlChannel:
    """One end of a SEQPACKET socket pair; the child process named `child` has the other."""

    def __init__(self, child: str, end: socket.socket) -> None:
        self.child = child
        self.socket = end
        self.open = True
        self._unsent: tuple[Reply, list[int]] | None = None
        end.setblocking(False)

    def receive(self) -> tuple[NumberedRequest, list[int]] | None:
        """Return the next request and its descriptors, or None (then check `open`).

        Raises:
            OSError: the host lacks memory; the request stays in the channel.
        """
        descriptors: list[int] = []
        try:
            data, descriptors = receive_descriptors(self.socket, MAX_MESSAGE, MAX_DESCRIPTORS)
            if data:
                return msgspec.json.decode(data, type=NumberedRequest), descriptors
            self.close()
        except BlockingIOError:
            pass
        except (OSError, msgspec.MsgspecError) as error:
            if is_shortage(error):
                raise
            _log.error("control channel broken", child=self.child, cause=str(error))
            self.close()
        for descriptor in descriptors:
            os.close(descriptor)
        return None

    def send(self, reply: Reply, descriptors: list[int]) -> None:
        """Send a reply. It is dropped if the child has exited or is not reading."""
        self._unsent = reply, descriptors
        with contextlib.suppress(OSError):  # the loop calls `send_pending` too
            self.send_pending()

    def send_pending(self) -> None:
        """Send the last reply if it is still due; raise OSError if the host lacks memory."""
        if self._unsent is None or not self.open:
            return
        reply, descriptors = self._unsent
        try:
            socket.send_fds(self.socket, [msgspec.json.encode(reply)], descriptors)
        except OSError as error:
            if is_shortage(error) and not isinstance(error, BlockingIOError):
                raise
            _log.warning("reply not delivered", child=self.child, cause=str(error))
        self._unsent = None

    def close(self) -> None:
        self.open = False
        self.socket.close()


class KeptDescriptors:
    """Holds file descriptors across agent restarts; `persistent` ones across its own too."""

    def __init__(self) -> None:
        self._descriptors: dict[str, int] = {}
        self.persistent: set[str] = set()

    def restore(self, persistent: Mapping[str, int]) -> None:
        """Take over the descriptors that survived an earlier supervisor process."""
        self._descriptors.update(persistent)
        self.persistent.update(persistent)

    def keep(self, name: str, descriptor: int, *, persistent: bool = False) -> str:
        """Take over a descriptor; if there are too many, close it and return an error."""
        self.drop(name)
        if len(self._descriptors) >= MAX_KEPT:
            os.close(descriptor)
            return f"the host process already keeps {MAX_KEPT} descriptors, which is the limit"
        self._descriptors[name] = descriptor
        if persistent:
            self.persistent.add(name)
        return ""

    def drop(self, name: str) -> None:
        self.persistent.discard(name)
        if (descriptor := self._descriptors.pop(name, None)) is not None:
            os.close(descriptor)

    def list_after(self, name: str) -> list[tuple[str, int]]:
        """Return the next page of descriptors after `name`, as many as fit in a message."""
        chosen: list[tuple[str, int]] = []
        room = MAX_MESSAGE // 2
        for kept_name in sorted(key for key in self._descriptors if key > name)[
            :MAX_DESCRIPTORS
        ]:
            room -= len(kept_name.encode()) + 4
            if room < 0:
                break
            chosen.append((kept_name, self._descriptors[kept_name]))
        return chosen

    def descriptors(self) -> list[int]:
        return list(self._descriptors.values())

    def with_prefix(self, prefix: str) -> dict[str, int]:
        return {
            name: kept for name, kept in self._descriptors.items() if name.startswith(prefix)
        }

    def persistent_descriptors(self) -> dict[str, int]:
        return {name: self._descriptors[name] for name in sorted(self.persistent)}
