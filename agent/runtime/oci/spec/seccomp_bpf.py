"""Compiles a seccomp filter to BPF for crun, with runc's handling of new system calls.

A C library tries a new system call first, and falls back to an older one on ENOSYS. EPERM makes
it fail instead. So runc returns ENOSYS for calls that are newer than all calls of a profile,
and profiles for Docker rely on that. crun returns the profile's default action. Here libseccomp
compiles the rules, as it would in crun, and that default is replaced.
"""

import contextlib
import ctypes
import os
import struct
from collections.abc import Iterator, Mapping, Sequence
from errno import EEXIST, ENOSYS, EPERM
from functools import cache, lru_cache
from typing import Any

import msgspec

from shoal.common.linux import libc

_ERRNO = 0x0005_0000
_DENYING_ACTIONS = {
    "SCMP_ACT_KILL": 0,
    "SCMP_ACT_KILL_THREAD": 0,
    "SCMP_ACT_KILL_PROCESS": 0x8000_0000,
    "SCMP_ACT_TRAP": 0x0003_0000,
    "SCMP_ACT_ERRNO": _ERRNO,
}
_ACTIONS = _DENYING_ACTIONS | {
    "SCMP_ACT_TRACE": 0x7FF0_0000,
    "SCMP_ACT_LOG": 0x7FFC_0000,
    "SCMP_ACT_ALLOW": 0x7FFF_0000,
}
_OPERATORS = {
    f"SCMP_CMP_{name}": number
    for number, name in enumerate(("NE", "LT", "LE", "EQ", "GE", "GT", "MASKED_EQ"), start=1)
}
_UNKNOWN_CALL = -1
_PRIVATE_CALLS = 0xF_0000  # ARM numbers a few old calls from here on
_X32_BIT = 0x4000_0000  # x32 calls are x86-64 calls with this bit set

_INSTRUCTION = struct.Struct("HBBI")  # opcode, offset if true, offset if false, operand
_LOAD, _AND, _JUMP, _IF_EQUAL, _IF_GREATER, _RETURN = 0x20, 0x54, 0x05, 0x15, 0x25, 0x06
_NUMBER_OFFSET, _ARCH_OFFSET = 0, 4  # in the kernel's `struct seccomp_data`

_Instruction = tuple[int, int, int, int]


class _Argument(msgspec.Struct, frozen=True, rename="camel"):
    index: int
    op: str
    value: int = 0
    value_two: int = 0


class _Rule(msgspec.Struct, frozen=True, rename="camel"):
    names: tuple[str, ...]
    action: str
    errno_ret: int = EPERM
    args: tuple[_Argument, ...] = ()


class _Filter(msgspec.Struct, frozen=True, rename="camel"):
    """The `linux.seccomp` object of an OCI configuration."""

    default_action: str
    default_errno_ret: int = EPERM
    architectures: tuple[str, ...] = ()
    syscalls: tuple[_Rule, ...] = ()


class _Comparison(ctypes.Structure):
    """libseccomp's `struct scmp_arg_cmp`."""

    _fields_ = (
        ("index", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("value", ctypes.c_uint64),
        ("value_two", ctypes.c_uint64),
    )


def compile_bpf(seccomp: Mapping[str, Any]) -> bytes | None:
    """Compile a filter to BPF; None unless it denies calls by default. Blocking.

    Raises:
        OSError: libseccomp is missing, or it refuses a rule.
        ValueError: the filter is invalid.
    """
    if seccomp["defaultAction"] not in _DENYING_ACTIONS:
        return None
    return _compile(msgspec.json.encode(seccomp))


@lru_cache(maxsize=32)
def _compile(encoded: bytes) -> bytes:
    seccomp = msgspec.json.decode(encoded, type=_Filter)
    library = _libseccomp()
    default = _action(seccomp.default_action, seccomp.default_errno_ret)
    arches = {library.seccomp_arch_native(), *map(_architecture, seccomp.architectures)}
    with _context(default) as context:
        for arch in sorted(arches):
            if (result := library.seccomp_arch_add(context, ctypes.c_uint32(arch))) != -EEXIST:
                _check(result, "architectures")
        for rule in seccomp.syscalls:
            _add_rule(context, rule, default)
        with os.fdopen(libc.memfd_create("seccomp"), "w+b") as file:
            _check(library.seccomp_export_bpf(context, file.fileno()), "export")
            file.seek(0)
            program = list(_INSTRUCTION.iter_unpack(file.read()))
    names = {name for rule in seccomp.syscalls for name in rule.names}
    newest = {arch: _newest_call(arch, names) for arch in sorted(arches)}
    patched = _with_enosys(program, default, newest)
    return b"".join(_INSTRUCTION.pack(*instruction) for instruction in patched)


def _with_enosys(
    program: Sequence[_Instruction], default: int, newest: Mapping[int, int | None]
) -> Iterator[_Instruction]:
    """Patch a BPF program to return ENOSYS for syscalls newer than the profile."""
    for position, instruction in enumerate(program):
        is_default = instruction == (_RETURN, 0, 0, default)
        yield (_JUMP, 0, 0, len(program) - position - 1) if is_default else instruction
    for arch, number in newest.items():
        if number is not None:
            yield _LOAD, 0, 0, _ARCH_OFFSET
            yield _IF_EQUAL, 0, 4, arch
            yield _LOAD, 0, 0, _NUMBER_OFFSET
            yield _AND, 0, 0, 0xFFFF_FFFF ^ _X32_BIT
            yield _IF_GREATER, 0, 1, number
            yield _RETURN, 0, 0, _ERRNO | ENOSYS
    yield _RETURN, 0, 0, default


def _newest_call(arch: int, names: set[str]) -> int | None:
    """Return the highest syscall number among `names` on this architecture."""
    resolve = _libseccomp().seccomp_syscall_resolve_name_arch
    numbers: Iterator[int] = (resolve(ctypes.c_uint32(arch), name.encode()) for name in names)
    return max((number for number in numbers if 0 <= number < _PRIVATE_CALLS), default=None)


def _add_rule(context: ctypes.c_void_p, rule: _Rule, default: int) -> None:
    library, action = _libseccomp(), _action(rule.action, rule.errno_ret)
    if action == default:  # libseccomp refuses such a rule
        return
    comparisons = [
        _Comparison(arg.index, _lookup(_OPERATORS, arg.op), arg.value, arg.value_two)
        for arg in rule.args
    ]
    # In runc and crun, several conditions on one argument are alternatives.
    all_must_match = len({arg.index for arg in rule.args}) == len(rule.args)
    groups = [comparisons] if all_must_match else [[comparison] for comparison in comparisons]
    for name in rule.names:
        number = library.seccomp_syscall_resolve_name(name.encode())
        for group in groups if number != _UNKNOWN_CALL else ():
            array = (_Comparison * len(group))(*group)
            result = library.seccomp_rule_add_array(
                context, ctypes.c_uint32(action), number, len(group), array
            )
            _check(result, f"rule for {name}")


def _action(name: str, errno: int) -> int:
    has_errno = name in ("SCMP_ACT_ERRNO", "SCMP_ACT_TRACE")
    return _lookup(_ACTIONS, name) | (errno & 0xFFFF if has_errno else 0)


def _architecture(name: str) -> int:
    short_name = name.removeprefix("SCMP_ARCH_").lower()
    if not (token := _libseccomp().seccomp_arch_resolve_name(short_name.encode())):
        raise ValueError(f"unknown architecture {name}")
    return int(token)


def _lookup(table: Mapping[str, int], name: str) -> int:
    if name not in table:
        raise ValueError(f"unsupported action or operator {name}")
    return table[name]


def _check(result: int, subject: str) -> None:
    if result < 0:
        raise OSError(-result, f"libseccomp: {subject}: {os.strerror(-result)}")


@contextlib.contextmanager
def _context(default: int) -> Iterator[ctypes.c_void_p]:
    context = ctypes.c_void_p(_libseccomp().seccomp_init(ctypes.c_uint32(default)))
    if context.value is None:
        raise ValueError("libseccomp refuses the default action")
    try:
        yield context
    finally:
        _libseccomp().seccomp_release(context)


@cache
def _libseccomp() -> ctypes.CDLL:
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    library.seccomp_arch_native.restype = ctypes.c_uint32
    library.seccomp_arch_resolve_name.restype = ctypes.c_uint32
    return library
