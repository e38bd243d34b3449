"""Stdio of a container or exec: one connection to conmon, shared by all attached clients.

conmon blocks the container while a client does not read. So a connection exists only while a
client is attached, it is always read, and a client whose buffer is full is dropped. Only a
process that belongs to its client (`half_close`: an exec, `docker run -i`, `shoal run`) waits
for a slow one, as in a pipe. Called by `agent.runtime.oci.runtime`.
"""

import asyncio
import os
import socket
from collections import deque
from pathlib import Path

from agent.runtime.oci.conmon import ATTACH
from agent.runtime.runtime import STDERR, STDOUT
from shoal.model.errors import Conflict, FailedPrecondition

BUFFER = 4 << 20  # bytes of output buffered for a slow client before it is dropped
_PACKET = 8193  # one byte for the stream, and at most 8192 that conmon reads at once
_CHUNK = 8192
_BURST = 64  # packets to read before yielding to the event loop


class StdioAttachment:
    """One attached client; see `agent.runtime.runtime.Attachment`."""

    def __init__(self, connection: StdioConnection) -> None:
        self._connection = connection
        self._items: deque[tuple[int, bytes]] = deque()
        self._size = 0
        self._ended = False
        self._stdin_open = True
        self._changed = asyncio.Event()
        self._dropped = False

    @property
    def dropped(self) -> bool:
        return self._dropped

    def __aiter__(self) -> StdioAttachment:
        return self

    async def __anext__(self) -> tuple[int, bytes]:
        while not self._items:
            if self._ended:
                raise StopAsyncIteration
            self._changed.clear()
            await self._changed.wait()
        item = self._items.popleft()
        self._size -= len(item[1])
        if self._size < BUFFER // 2:
            self._connection.resume(self)
        return item

    async def write(self, data: bytes) -> None:
        if not self._stdin_open:
            raise FailedPrecondition("stdin of this attachment is closed")
        await self._connection.write(data)

    async def close_stdin(self) -> None:
        if self._stdin_open:
            self._stdin_open = False
            await self._connection.close_stdin()

    async def detach(self) -> None:
        self.end()
        self._connection.remove(self)

    def push(self, stream: int, data: bytes) -> None:
        """Buffer output for this client, or drop the client if its buffer is full."""
        size = self._size + len(data)
        if size > BUFFER and not (size < 2 * BUFFER and self._connection.pause(self)):
            self._dropped = True
            self._items.clear()
            self.end()
            self._connection.remove(self)
            return
        self._items.append((stream, data))
        self._size += len(data)
        self._changed.set()

    def end(self) -> None:
        """Mark the end of output; buffered output can still be read."""
        self._ended = True
        self._changed.set()


class StdioConnection:
    """The connection to the stdio of one container or exec, through conmon.

    With `half_close` the process sees EOF on stdin when the first client closes it. Until then
    the connection stays open even without clients, because conmon treats a lost connection as
    EOF.
    """

    def __init__(self, directory: Path, *, stdin: bool, half_close: bool) -> None:
        self._directory = directory
        self._half_close = half_close
        self._stdin_open = stdin
        self._socket: socket.socket | None = None
        self._attachments: set[StdioAttachment] = set()
        self._slow: set[StdioAttachment] = set()
        self._has_exited = False
        # The event loop wakes only one sender per descriptor.
        self._send_lock = asyncio.Lock()

    @property
    def is_connected(self) -> bool:
        return self._socket is not None

    def attach(self) -> StdioAttachment:
        """Add a client; connect to conmon if this is the first one."""
        if self._socket is None:
            self._connect()
        attachment = StdioAttachment(self)
        self._attachments.add(attachment)
        return attachment

    async def write(self, data: bytes) -> None:
        async with self._send_lock:
            if not self._stdin_open or self._socket is None:
                raise FailedPrecondition("stdin is closed")
            try:
                for at in range(0, len(data), _CHUNK):
                    await asyncio.get_running_loop().sock_sendall(
                        self._socket, data[at : at + _CHUNK]
                    )
            except (OSError, ValueError) as error:
                self._stdin_open = False
                raise FailedPrecondition("stdin is closed: the process has ended") from error

    async def close_stdin(self) -> None:
        """Close the process's stdin, if the container was created with `half_close`."""
        async with self._send_lock:
            if self._half_close and self._stdin_open and self._socket is not None:
                self._stdin_open = False
                try:
                    self._socket.shutdown(socket.SHUT_WR)
                except OSError:
                    return  # the process has exited, which closed its stdin
        if not self._attachments:
            self.close()

    def pause(self, attachment: StdioAttachment) -> bool:
        """Stop reading until this client has caught up; False if the process must not wait."""
        if self._half_close and not self._has_exited and self._socket is not None:
            self._slow.add(attachment)
            asyncio.get_running_loop().remove_reader(self._socket)
        return self._half_close

    def resume(self, attachment: StdioAttachment) -> None:
        if attachment in self._slow:
            self._slow.remove(attachment)
            if not self._slow and self._socket is not None:
                asyncio.get_running_loop().add_reader(self._socket, self._drain)

    def process_exited(self) -> None:
        """Buffer the rest of the output: conmon reports an exit only after it has sent that."""
        self._has_exited = True
        for attachment in tuple(self._slow):
            self.resume(attachment)

    def remove(self, attachment: StdioAttachment) -> None:
        """Remove a client; disconnect from conmon after the last one."""
        self._attachments.discard(attachment)
        self.resume(attachment)
        if not self._attachments and not (self._half_close and self._stdin_open):
            self.close()

    def close(self) -> None:
        """Disconnect and end all attachments."""
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()
            self._socket = None
        for attachment in self._attachments:
            attachment.end()
        self._attachments.clear()

    def _connect(self) -> None:
        directory = os.open(self._directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        try:
            # The full path may exceed the 108 bytes of a unix socket address.
            sock.connect(f"/proc/self/fd/{directory}/{ATTACH}")
        except OSError as error:
            sock.close()
            raise Conflict(
                "You cannot attach to a stopped container, start it first"
            ) from error
        finally:
            os.close(directory)
        self._socket = sock
        asyncio.get_running_loop().add_reader(sock, self._drain)

    def _drain(self) -> None:
        for _ in range(_BURST):
            if self._socket is None:
                return
            try:
                packet = self._socket.recv(_PACKET)
            except BlockingIOError:
                return
            except ConnectionResetError:
                continue  # conmon has left input unread; its last output follows this error
            except OSError:
                packet = b""
            if not packet:
                self.close()
                return
            stream = STDERR if packet[0] == 3 else STDOUT
            for attachment in tuple(self._attachments):
                attachment.push(stream, packet[1:])
