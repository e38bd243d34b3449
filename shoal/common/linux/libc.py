"""System calls that Python's `os` lacks, always or in conda-forge's build. Blocking.

They raise OSError. Imports only the standard library, because isolated programs use it.
`typing` and `signal` would double the time in which those start.
"""

import ctypes
import os
lazy from typing import Final

LIBC: Final = ctypes.CDLL(None, use_errno=True)

AT_FDCWD: Final = -100
CAP_SYS_BOOT: Final = 22
MS_RDONLY: Final = 0x1
MS_NOSUID: Final = 0x2
MS_NODEV: Final = 0x4
MS_NOEXEC: Final = 0x8
MS_REMOUNT: Final = 0x20
MS_NOSYMFOLLOW: Final = 0x100
MS_BIND: Final = 0x1000
MS_REC: Final = 0x4000
MS_PRIVATE: Final = 0x40000
MS_SLAVE: Final = 0x80000
MS_SHARED: Final = 0x100000
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_MNT_DETACH: Final = 2
_PR_SET_PDEATHSIG: Final = 1
_SIGKILL: Final = 9
_PR_CAPBSET_DROP: Final = 24
_CAPABILITY_VERSION_3: Final = 0x20080522
_PR_SET_IO_FLUSHER: Final = 57
_PR_SET_SECCOMP, _SECCOMP_FILTER = 22, 2
_FALLOCATE = {"x86_64": (0xC000003E, 285), "aarch64": (0xC00000B7, 47)}
"""By machine: its number in the kernel's audit, and that of the system call."""
_MFD_CLOEXEC = 0x1
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442
_MOUNT_ATTR_NOSYMFOLLOW = 0x200000
_OPEN_TREE_CLONE, _AT_RECURSIVE = 0x1, 0x8000
_FROM_EMPTY_PATH, _TO_SYMLINKS = 0x4, 0x10
_KEEP_SIZE, _PUNCH_HOLE = 0x1, 0x2
_WRITE_AND_WAIT = 0x7
_MAX_ERROR, _UNSYNCHRONIZED_ERROR = 3, 16_000_000

StrPath = str | os.PathLike[str]


def check(result: int, subject: StrPath) -> int:
    """Return the result of a libc call, or raise its errno for the path or call."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), os.fspath(subject))
    return result


def mount(
    source: StrPath | None, target: StrPath, flags: int, kind: str = "", options: str = ""
) -> None:
    """Mount a file system of the type `kind`, or change a mount."""
    device = None if source is None else os.fsencode(source)
    data = os.fsencode(options) or None
    check(LIBC.mount(device, os.fsencode(target), kind.encode() or None, flags, data), target)


def detach_mount(target: StrPath) -> None:
    """Unmount now, even if a process still uses the mount."""
    check(LIBC.umount2(os.fsencode(target), _MNT_DETACH), target)


def clone_mount(source: StrPath, *, follow_symlinks: bool = True) -> int:
    """Return a descriptor of a recursive bind mount that is not attached yet."""
    flags = _OPEN_TREE_CLONE | _AT_RECURSIVE | os.O_CLOEXEC
    flags |= 0 if follow_symlinks else _AT_SYMLINK_NOFOLLOW
    return check(LIBC.syscall(_OPEN_TREE, AT_FDCWD, os.fsencode(source), flags), source)


def attach_mount(clone: int, target: StrPath, *, follow_symlinks: bool) -> None:
    """Attach a mount from `clone_mount`, also in another mount namespace."""
    flags = _FROM_EMPTY_PATH | follow_symlinks * _TO_SYMLINKS
    check(LIBC.syscall(_MOVE_MOUNT, clone, b"", AT_FDCWD, os.fsencode(target), flags), target)


def restrict_mounts(target: StrPath, flags: int) -> None:
    """Add `MS_RDONLY` or `MS_NO…` flags to a mount and all below it. Needs Linux 5.14."""
    added = flags & ~MS_NOSYMFOLLOW | bool(flags & MS_NOSYMFOLLOW) * _MOUNT_ATTR_NOSYMFOLLOW
    change = (ctypes.c_uint64 * 4)(added)
    path, size = os.fsencode(target), ctypes.c_size_t(ctypes.sizeof(change))
    check(LIBC.syscall(_MOUNT_SETATTR, AT_FDCWD, path, _AT_RECURSIVE, change, size), target)


def memfd_create(name: str) -> int:
    """Return a descriptor of a new file in memory; programs do not inherit it."""
    return check(LIBC.memfd_create(os.fsencode(name), _MFD_CLOEXEC), "memfd_create")


def pidfd_open(pid: int, flags: int = 0) -> int:
    """Return a descriptor that refers to a process, and becomes readable when it exits."""
    return check(LIBC.syscall(_PIDFD_OPEN, pid, flags), "pidfd_open")


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process of a descriptor from `pidfd_open`."""
    check(LIBC.syscall(_PIDFD_SEND_SIGNAL, pidfd, number, None, 0), "pidfd_send_signal")


def die_with_parent() -> None:
    """Have the kernel kill this process when its parent exits."""
    check(LIBC.prctl(_PR_SET_PDEATHSIG, _SIGKILL, 0, 0, 0), "prctl")


def drop_capability(number: int) -> None:
    """Take a capability from the calling thread, and from every program that it starts."""
    zero = ctypes.c_ulong(0)
    check(LIBC.prctl(_PR_CAPBSET_DROP, ctypes.c_ulong(number), zero, zero, zero), "prctl")
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # effective, permitted, inheritable; then the upper words
    check(LIBC.capget(header, sets), "capget")
    word, bit = divmod(number, 32)
    for index in range(3 * word, 3 * word + 3):
        sets[index] &= ~(1 << bit)
    check(LIBC.capset(header, sets), "capset")


def become_io_flusher() -> None:
    """Keep the calling thread and its later children from waiting for I/O to free memory."""
    zero = ctypes.c_ulong(0)
    check(LIBC.prctl(_PR_SET_IO_FLUSHER, ctypes.c_ulong(1), zero, zero, zero), "prctl")


def is_clock_synchronized() -> bool:
    """Whether an NTP client vouches for the clock, by the rule of `timedatectl`."""
    timex = (ctypes.c_long * 32)()  # its modes are 0, so this only reads
    return bool(LIBC.adjtimex(timex) >= 0 and timex[_MAX_ERROR] < _UNSYNCHRONIZED_ERROR)


def punch_hole(descriptor: int, offset: int, length: int) -> None:
    """Free a range of a file, which then reads as zeros."""
    span = ctypes.c_int64(offset), ctypes.c_int64(length)
    check(LIBC.fallocate64(descriptor, _KEEP_SIZE | _PUNCH_HOLE, *span), "fallocate")


def reserve_space(descriptor: int, offset: int, length: int) -> None:
    """Allocate a range of a file. Unlike `os.posix_fallocate`, this never writes to it."""
    span = ctypes.c_int64(offset), ctypes.c_int64(length)
    check(LIBC.fallocate64(descriptor, 0, *span), "fallocate")


def forbid_reserving_space() -> None:
    """Let `fallocate` fail in this process, as on a file system that lacks it. Needs root."""
    if (numbers := _FALLOCATE.get(os.uname().machine)) is None:
        return
    load, skip_unless_equal, answer = 0x20, 0x15, 0x06
    not_supported, allowed = 0x50000 | 95, 0x7FFF0000
    steps = (
        (load, 0, 4),  # the machine
        (skip_unless_equal, 3, numbers[0]),
        (load, 0, 0),  # the system call
        (skip_unless_equal, 1, numbers[1]),
        (answer, 0, not_supported),
        (answer, 0, allowed),
    )
    words = (code | skipped << 24 | value << 32 for code, skipped, value in steps)
    instructions = (ctypes.c_uint64 * len(steps))(*words)
    program = (ctypes.c_uint64 * 2)(len(steps), ctypes.addressof(instructions))
    mode, zero = ctypes.c_ulong(_SECCOMP_FILTER), ctypes.c_ulong(0)
    check(LIBC.prctl(_PR_SET_SECCOMP, mode, program, zero, zero), "prctl")


def write_back(descriptor: int) -> None:
    """Write a file's dirty pages. Unlike `fsync`, this costs nothing if it has none."""
    whole = ctypes.c_int64(0), ctypes.c_int64(0)
    check(LIBC.sync_file_range(descriptor, *whole, _WRITE_AND_WAIT), "sync_file_range")


def sync_file_system(directory: StrPath) -> None:
    """Wait until everything written to the directory's file system is on disk."""
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file_system_of(handle, directory)
    finally:
        os.close(handle)


def sync_file_system_of(descriptor: int, name: StrPath) -> None:
    """Also raises for each write that has failed since the descriptor was opened."""
    check(LIBC.syncfs(descriptor), name)


def birth_ns(descriptor: int) -> int | None:
    """Return when a file was created; None if its file system does not record that."""
    at_empty_path, statx_btime = 0x1000, 0x800
    statx = (ctypes.c_uint32 * 64)()
    check(LIBC.statx(descriptor, b"", at_empty_path, statx_btime, statx), "statx")
    if not statx[0] & statx_btime:
        return None
    return ctypes.c_int64.from_buffer(statx, 80).value * 10**9 + int(statx[22])


def file_system_type(descriptor: int) -> int:
    """Return the magic number of a file's file system."""
    statfs = (ctypes.c_ulong * 32)()
    check(LIBC.fstatfs(descriptor, statfs), "fstatfs")
    return int(statfs[0]) & 0xFFFFFFFF
