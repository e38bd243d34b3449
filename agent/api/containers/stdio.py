"""Connects a client to a process's stdio, for `attach` and `exec`."""

import asyncio
from typing import Protocol

import msgspec

from agent.runtime.runtime import STDOUT, Attachment
from shoal.common.engine_http import frames
from shoal.common.engine_http.call import Call
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.numbers import parse_integer, parse_integer_in_range

DETACH_KEYS = "ctrl-p,ctrl-q"
_MAX_DIMENSION = (1 << 32) - 1


class Client(Protocol):
    """The client: an upgraded HTTP connection or a websocket."""

    async def read(self) -> bytes:
        """Return the next bytes; b"" once the client has closed its side."""
        ...

    async def write(self, data: bytes) -> None:
        """Send data; raises `ConnectionError` if the client has disconnected."""
        ...


class AttachOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a client that attaches.

    Attributes:
        raw: send output without frames that name the stream: there is only one, or the client
            does not want them.
        detach_keys: the bytes that detach the client from a terminal.
        ends_with_input: treat end of input as a disconnect, and stop sending output.
    """

    terminal: bool
    raw: bool
    stdin: bool
    stdout: bool = True
    stderr: bool = True
    detach_keys: bytes = b""
    ends_with_input: bool = False


def terminal_size(call: Call) -> tuple[int, int]:
    """Return height and width that a request sets for a terminal."""
    return _dimension(call, "h", "height"), _dimension(call, "w", "width")


def _dimension(call: Call, key: str, name: str) -> int:
    text = call.text(key)
    found = parse_integer_in_range(text, 0, _MAX_DIMENSION)
    if found is None:
        is_number = parse_integer(text.removeprefix("-")) is not None
        fault = "value out of range" if is_number else "invalid syntax"
        raise InvalidArgument(f'invalid resize {name} "{text}": {fault}', field=key)
    return found


def parse_detach_keys(text: str) -> bytes:
    """Convert detach keys such as `ctrl-p,ctrl-q`, `ctrl-[` or `a` to bytes."""
    keys = bytearray()
    for key in (text or DETACH_KEYS).split(","):
        if len(key) == 1:
            keys += key.encode()
        elif (
            key.startswith("ctrl-")
            and len(key) == 6
            and key[5] in "abcdefghijklmnopqrstuvwxyz@[\\]^_"
        ):
            keys.append(ord(key[5].upper()) & 0x1F)
        else:
            raise InvalidArgument(f"Invalid detach keys ({text}) provided", field="detachKeys")
    return bytes(keys)


async def copy_streams(client: Client, attachment: Attachment, options: AttachOptions) -> bool:
    """Copy both directions until the process closes its output or the client leaves.

    Returns whether the process closed its output.
    """
    try:
        async with asyncio.TaskGroup() as group:
            output = group.create_task(_output(client, attachment, options))
            if options.stdin:
                feeding = group.create_task(_input(client, attachment, options, output))
                output.add_done_callback(lambda _: feeding.cancel())
                if options.ends_with_input:
                    feeding.add_done_callback(lambda _: output.cancel())
        return not output.cancelled() and output.result()
    finally:
        await attachment.detach()


async def _output(client: Client, attachment: Attachment, options: AttachOptions) -> bool:
    try:
        async for stream, data in attachment:
            if options.stdout if stream == STDOUT else options.stderr:
                await client.write(data if options.raw else frames.frame(stream, data))
    except ConnectionError:
        return False  # the client has disconnected
    return not attachment.dropped


async def _input(
    client: Client,
    attachment: Attachment,
    options: AttachOptions,
    output: asyncio.Task[bool],
) -> None:
    keys = options.detach_keys if options.terminal else b""
    pending = b""
    try:
        while data := await client.read():
            data = pending + data
            if keys and keys in data:
                await attachment.write(data[: data.index(keys)])
                output.cancel()
                return
            pending = _partial_keys(data, keys)
            await attachment.write(data[: len(data) - len(pending)])
        await attachment.close_stdin()
    except ClusterError, OSError:
        return  # stdin is closed; output continues


def _partial_keys(data: bytes, keys: bytes) -> bytes:
    """Return the end of the data that may be the start of the detach keys."""
    for length in range(min(len(keys) - 1, len(data)), 0, -1):
        if data.endswith(keys[:length]):
            return data[-length:]
    return b""
