"""Static x86 programs that make one system call, built without a compiler."""

import struct

_BASE = 0x40_0000
# test eax, eax; js +2; xor eax, eax; neg eax: the error number, or 0
_ERRNO = bytes.fromhex("85c0 7802 31c0 f7d8")


def system_call_program(
    number: int, first: int = 0, second: int = 0, *, bits: int = 64
) -> bytes:
    """Return an ELF file that exits with the call's error number, or 0 if it succeeds."""
    if bits == 64:  # arguments in edi and esi; `syscall`; exit is call 60
        code = struct.pack("<BIBIBI", 0xB8, number, 0xBF, first, 0xBE, second) + b"\x0f\x05"
        code += _ERRNO + bytes.fromhex("89c7 b83c000000 0f05")
        start, size = _BASE + 120, 120 + len(code)
        header = struct.pack("<HHIQQQIHHH6x", 2, 62, 1, start, 64, 0, 0, 64, 56, 1)
        segment = struct.pack("<IIQQQQQQ", 1, 5, 0, _BASE, _BASE, size, size, 0x1000)
    else:  # arguments in ebx and ecx; `int 0x80`; exit is call 1
        code = struct.pack("<BIBIBI", 0xB8, number, 0xBB, first, 0xB9, second) + b"\xcd\x80"
        code += _ERRNO + bytes.fromhex("89c3 b801000000 cd80")
        start, size = _BASE + 84, 84 + len(code)
        header = struct.pack("<HHIIIIIHHH6x", 2, 3, 1, start, 52, 0, 0, 52, 32, 1)
        segment = struct.pack("<8I", 1, 0, _BASE, _BASE, size, size, 5, 0x1000)
    return struct.pack("4sBBB9x", b"\x7fELF", bits // 32, 1, 1) + header + segment + code
