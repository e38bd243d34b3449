"""Starts a program in a session of its own, so that it outlives its parent. Blocking.

conda-forge's Python is built for a glibc whose `posix_spawn` cannot do that, so this
calls libc.
"""

import ctypes
import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack

from shoal.common.linux.libc import LIBC

_POSIX_SPAWN_SETSID = 0x80
_Opaque = ctypes.c_uint64 * 64
"""Has room for glibc's attributes (336 bytes) or file actions (80)."""


def spawn_in_new_session(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    *,
    stderr: str = os.devnull,
    descriptors: Iterable[tuple[int, int]] = (),
) -> int:
    """Start the program at the path `arguments[0]`, and return its pid or raise OSError.

    Args:
        arguments: the command line.
        environment: all of its variables.
        stderr: the file that its error output is appended to. Input and output are /dev/null.
        descriptors: (the parent's descriptor, its number in the child) pairs.
    """
    program = arguments[0]
    command_line = _c_strings(arguments)
    variables = _c_strings([f"{name}={value}" for name, value in environment.items()])
    files = (
        (os.devnull, os.O_RDONLY),
        (os.devnull, os.O_WRONLY),
        (stderr, os.O_WRONLY | os.O_CREAT | os.O_APPEND),
    )

    def check(error: int) -> None:
        if error:
            raise OSError(error, os.strerror(error), program)

    actions, attributes, pid = _Opaque(), _Opaque(), ctypes.c_int()
    with ExitStack() as stack:
        check(LIBC.posix_spawn_file_actions_init(actions))
        stack.callback(LIBC.posix_spawn_file_actions_destroy, actions)
        check(LIBC.posix_spawnattr_init(attributes))
        stack.callback(LIBC.posix_spawnattr_destroy, attributes)
        check(LIBC.posix_spawnattr_setflags(attributes, _POSIX_SPAWN_SETSID))
        for number, (path, flags) in enumerate(files):
            name = _c_string(path)  # glibc copies it
            check(LIBC.posix_spawn_file_actions_addopen(actions, number, name, flags, 0o600))
        for own, number in descriptors:
            check(LIBC.posix_spawn_file_actions_adddup2(actions, own, number))
        started = ctypes.byref(pid), command_line[0], actions, attributes
        check(LIBC.posix_spawn(*started, command_line, variables))
    return pid.value


def _c_strings(texts: Sequence[str]) -> ctypes.Array[ctypes.c_char_p]:
    return (ctypes.c_char_p * (len(texts) + 1))(*map(_c_string, texts), None)


def _c_string(text: str) -> bytes:
    if "\0" in text:  # C would read only what comes before it
        raise ValueError("embedded null byte")
    return os.fsencode(text)
