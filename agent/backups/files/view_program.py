"""Runs a command with its own view of a directory: `MODE DIRECTORY COPIES INSTANT COMMAND...`.

restic runs as root, and a container could replace a directory with a symbolic link while restic
reads it. In the view, the kernel follows no link. With the mode `ro`, the view is read-only,
and each copy that `sqlite_program` has left in COPIES (or `-`) covers its database. With
`restore`, the command cannot reserve a whole file at once, which would outrun `room_guard`.
INSTANT (or `-`) is the directory of a finished `PartialCopy`, which the view then shows.

Runs in isolated Python, so it imports only the standard library and `libc`.
"""

import os
import sys
from contextlib import suppress

from shoal.common.linux import libc

_FLAGS = libc.MS_REMOUNT | libc.MS_BIND | libc.MS_NODEV | libc.MS_NOSUID | libc.MS_NOSYMFOLLOW


def main(mode: str, directory: str, copies: str, instant: str, *command: str) -> None:
    os.unshare(os.CLONE_NEWNS)
    libc.mount(None, "/", libc.MS_REC | libc.MS_PRIVATE)
    libc.mount(directory, directory, libc.MS_BIND)
    libc.mount(None, directory, _FLAGS | (libc.MS_RDONLY if mode == "ro" else 0))
    if instant != "-":
        _show_instant(directory, instant)
    if copies != "-" and any(name.isdigit() for name in os.listdir(copies)):
        _cover_databases(directory, copies)
    if mode == "restore":
        with suppress(OSError):  # a kernel or an emulator without seccomp
            libc.forbid_reserving_space()
    os.execv(command[0], command)  # noqa: S606 - the agent's own command


def _show_instant(directory: str, instant: str) -> None:
    import json

    with open(os.path.join(instant, "plan.json"), encoding="ascii") as file:
        plan = json.load(file)
    libc.mount(instant, instant, libc.MS_BIND)
    missed = [
        path
        for path, staged, inode in plan["kept"]
        if _keep(os.path.join(directory, path), os.path.join(instant, staged)) != inode
        and inode
    ]
    if missed:
        with open(os.path.join(instant, "missed.json"), "w", encoding="ascii") as file:
            json.dump(missed, file)
    libc.mount(None, instant, _FLAGS | libc.MS_RDONLY)
    for staged, path in plan["covers"]:
        clone = libc.clone_mount(os.path.join(instant, staged))
        with suppress(FileNotFoundError):  # it was deleted after it was copied
            libc.attach_mount(clone, os.path.join(directory, path), follow_symlinks=False)
        os.close(clone)


def _keep(original: str, placeholder: str) -> int | None:
    """Mount an entry of the volume on its placeholder; return its inode unless it is gone."""
    try:
        clone = libc.clone_mount(original, follow_symlinks=False)
        try:
            libc.attach_mount(clone, placeholder, follow_symlinks=False)
            return os.fstat(clone).st_ino
        finally:
            os.close(clone)
    except FileNotFoundError, NotADirectoryError:
        (os.rmdir if os.path.isdir(placeholder) else os.unlink)(placeholder)
        return None


def _cover_databases(directory: str, copies: str) -> None:
    import json  # a third of this program's time, and most volumes have no database

    with open(os.path.join(copies, "copies.json"), encoding="ascii") as file:
        paths: dict[str, str] = json.load(file)
    for name, path in paths.items():
        clone = libc.clone_mount(os.path.join(copies, name))
        with suppress(FileNotFoundError):  # the database was deleted after it was copied
            libc.attach_mount(clone, os.path.join(directory, path), follow_symlinks=False)
        os.close(clone)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as error:
        sys.exit(f"cannot mount {error.filename}: {error.strerror}")
