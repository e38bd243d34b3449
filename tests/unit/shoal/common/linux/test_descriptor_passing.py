"""Descriptors that arrive over a Unix socket stay in this process."""

import os
import socket

from shoal.common.linux.descriptor_passing import receive_descriptors


def test_received_descriptors_work_and_are_not_inherited() -> None:
    sender, receiver = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with sender, receiver:
        socket.send_fds(sender, [b"two"], [sender.fileno(), receiver.fileno()])
        sender.send(b"none")

        message, descriptors = receive_descriptors(receiver, 100, 5)

        try:
            assert message == b"two"
            assert [os.get_inheritable(descriptor) for descriptor in descriptors] == [False] * 2
            assert os.path.sameopenfile(descriptors[0], sender.fileno())
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        assert receive_descriptors(receiver, 100, 5) == (b"none", [])
