"""Sends a build's result to its client: as one file, or as the files of a directory.

A directory is sent as in `file_sync`, with the roles reversed: first the list, then the files
that the client requests by index.
"""

import asyncio
import os
import tarfile
from collections.abc import AsyncIterable, AsyncIterator, Coroutine, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import IO, Any

import grpc

from proto.buildkit import filesync_pb2
from shoal.common.aio.uninterrupted import open_in_thread
from shoal.common.cluster.rpc import from_status
from shoal.model.errors import Internal, InvalidArgument, Unavailable
from shoal.model.formats import go_file_mode

_METHOD = "/moby.filesync.v1.FileSend/DiffCopy"
_OUTPUT = "buildkit-attachable-exporter-id"
_ALL_AT_ONCE = ("buildkit-exporter-multi-platform", "1")
"""Marks this as the only transfer, so the client may delete files that are not in it."""

_CHUNK = 1 << 20
_WRITE_FAILED = "Internal error from Core"
"""gRPC's error text for a call that ended during a write."""

_STATUS_ATTEMPTS, _STATUS_PAUSE = 100, 0.01
_Packet = filesync_pb2.Packet


async def send_file(
    channel: grpc.aio.Channel,
    output: int,
    chunks: AsyncIterable[bytes],
    metadata: Sequence[tuple[str, str]],
) -> None:
    """Send a file to the client's numbered output; ClusterError if it cannot be written."""
    call = _open(channel, output, filesync_pb2.BytesMessage, metadata)
    async with _errors_of(call):
        async for chunk in chunks:
            for start in range(0, len(chunk), _CHUNK):
                part = chunk[start : start + _CHUNK]
                await call.write(filesync_pb2.BytesMessage(data=part))
        await _finish(call)


async def send_directory(channel: grpc.aio.Channel, output: int, archive: Path) -> None:
    """Send a tar's files to the client's numbered output; ClusterError if writing fails."""
    call = _open(channel, output, _Packet, (_ALL_AT_ONCE,))
    with await open_in_thread(lambda: archive.open("rb")) as content:
        files = await asyncio.to_thread(_list_files, content)
        async with _errors_of(call):
            for member in files:
                await call.write(_Packet(type=_Packet.PACKET_STAT, stat=_stat(member)))
            await call.write(_Packet(type=_Packet.PACKET_STAT))
            await _send_requested(call, files, content)
            await _finish(call)


def _open(
    channel: grpc.aio.Channel, output: int, message: Any, metadata: Sequence[tuple[str, str]]
) -> Any:
    method: Any = channel.stream_stream(
        _METHOD,
        request_serializer=message.SerializeToString,
        response_deserializer=message.FromString,
    )
    return method(metadata=((_OUTPUT, str(output)), *metadata))


async def _send_requested(
    call: Any, files: Sequence[tarfile.TarInfo], content: IO[bytes]
) -> None:
    """Send the files that the client requests, until it ends the transfer."""
    while (packet := await call.read()) is not grpc.aio.EOF:
        if packet.type == _Packet.PACKET_ERR:
            reason = packet.data.decode(errors="replace")
            raise InvalidArgument(f"the client cannot write the result: {reason}")
        if packet.type == _Packet.PACKET_FIN:
            await call.write(_Packet(type=_Packet.PACKET_FIN))
            return
        if packet.type != _Packet.PACKET_REQ or len(files) <= packet.ID:
            raise InvalidArgument(
                f"the client requested file {packet.ID}, which does not exist"
            )
        wanted = files[packet.ID]
        position, end = wanted.offset_data, wanted.offset_data + wanted.size
        while position < end:
            size = min(_CHUNK, end - position)
            data = await asyncio.to_thread(os.pread, content.fileno(), size, position)
            await call.write(_Packet(type=_Packet.PACKET_DATA, ID=packet.ID, data=data))
            position += len(data)
        await call.write(_Packet(type=_Packet.PACKET_DATA, ID=packet.ID))
    raise Unavailable("the client has ended the transfer of the result")


async def _finish(call: Any) -> None:
    """Wait until the client has written everything, and check its status."""
    await call.done_writing()
    while await call.read() is not grpc.aio.EOF:
        pass


@asynccontextmanager
async def _errors_of(call: Any) -> AsyncIterator[None]:
    """Raise the client's error if it aborts the call; ignore ALREADY_EXISTS.

    A write to an aborted call adds a generic status, before or after the client's real one, so
    all statuses are collected.
    """
    found: list[tuple[grpc.StatusCode, str]] = []
    call.add_done_callback(
        lambda ended: found.append((_result(ended.code()), _result(ended.details())))
    )
    try:
        yield
    except (asyncio.InvalidStateError, grpc.aio.AioRpcError) as error:
        for _ in range(_STATUS_ATTEMPTS):
            if any(details != _WRITE_FAILED for _, details in found):
                break
            await asyncio.sleep(_STATUS_PAUSE)
        found.sort(key=lambda status: status[1] == _WRITE_FAILED)
        code, details = found[0]
        if code == grpc.StatusCode.ALREADY_EXISTS:
            return
        nothing = grpc.aio.Metadata()
        ended = grpc.aio.AioRpcError(code, nothing, nothing, details=details)
        raise from_status(ended) from error


def _result[T](finished: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that completes without waiting."""
    try:
        finished.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise Internal("the status of a call that has ended is missing")


def _list_files(archive: IO[bytes]) -> list[tarfile.TarInfo]:
    """Return the archive's members in the order that the protocol requires."""
    with tarfile.open(fileobj=archive, mode="r:") as opened:
        members = opened.getmembers()
    return sorted(members, key=lambda member: os.fsencode(member.name).split(b"/"))


def _stat(member: tarfile.TarInfo) -> Any:
    is_link = member.issym() or member.islnk()
    return filesync_pb2.Stat(
        path=os.fsencode(member.name).decode(errors="replace"),
        mode=_go_mode(member),
        uid=member.uid,
        gid=member.gid,
        size=member.size if member.isreg() else 0,
        modTime=int(member.mtime * 10**9),
        linkname=os.fsencode(member.linkname).decode(errors="replace") if is_link else "",
        devmajor=member.devmajor if member.isdev() else 0,
        devminor=member.devminor if member.isdev() else 0,
    )


def _go_mode(info: tarfile.TarInfo) -> int:
    """Return the mode of a member of an archive, with the bits of Go's os.FileMode."""
    kinds = {
        tarfile.DIRTYPE: go_file_mode.DIRECTORY,
        tarfile.SYMTYPE: go_file_mode.SYMLINK,
        tarfile.FIFOTYPE: go_file_mode.FIFO,
        tarfile.BLKTYPE: go_file_mode.DEVICE,
        tarfile.CHRTYPE: go_file_mode.DEVICE | go_file_mode.CHARACTER_DEVICE,
    }
    return kinds.get(info.type, 0) | go_file_mode.from_permissions(info.mode)
