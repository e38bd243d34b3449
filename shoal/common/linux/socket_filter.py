"""Attaches a classic BPF program to a socket, so that the kernel drops unwanted packets."""

import ctypes
import socket
import struct
from collections.abc import Sequence

Instruction = tuple[int, int, int, int]
"""The operation, how many instructions to skip if true and if false, and the constant."""
DROP: Instruction = (0x06, 0, 0, 0)
_SO_ATTACH_FILTER = 26
_INSTRUCTION = struct.Struct("HBBI")


def attach_filter(target: socket.socket, program: Sequence[Instruction]) -> None:
    code = ctypes.create_string_buffer(b"".join(_INSTRUCTION.pack(*row) for row in program))
    argument = struct.pack("HP", len(program), ctypes.addressof(code))
    target.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, argument)
