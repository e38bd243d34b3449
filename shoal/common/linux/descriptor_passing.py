"""Receives file descriptors over a Unix socket."""

import array
import socket


def receive_descriptors(
    connection: socket.socket, max_bytes: int, max_descriptors: int
) -> tuple[bytes, list[int]]:
    """Return a message and its descriptors, which programs that we start do not inherit.

    `socket.recv_fds` ignores its flags, so conmon would keep a received socket's port in use.
    """
    descriptors = array.array("i")
    room = socket.CMSG_LEN(max_descriptors * descriptors.itemsize)
    message, ancillary, _, _ = connection.recvmsg(max_bytes, room, socket.MSG_CMSG_CLOEXEC)
    for level, kind, data in ancillary:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            descriptors.frombytes(data)
    return message, descriptors.tolist()
