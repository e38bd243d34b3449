"""Runs a command with its own view of a directory: `MODE DIRECTORY COPIES INSTANT COMMAND...`.

restic runs as root, and a container could replace a directory with a symbolic link while restic
reads it. In the view, the kernel follows no link. With the mode `ro`, the view is read-only,
and each copy that `sqlite_program` has left in COPIES (or `-`) covers its database. With
`restore`, the command cannot reserve a whole file at once, which would outrun `room_guard`.
INSTANT (or `-`) is the directory of a finished `PartialCopy`, which the view then shows.
Each `--without=PATH` before the command removes a mount inside DIRECTORY from the view.

Runs in isolated Python, so it imports only the standard library and its helpers.
"""

import os
import stat
import sys
from contextlib import suppress

from agent.backups.files.safe_mount import enter_view, leave_out
from agent.disk.file_ids import file_id
from shoal.common.linux import libc

_FLAGS = libc.MS_REMOUNT | libc.MS_BIND | libc.MS_NODEV | libc.MS_NOSUID | libc.MS_NOSYMFOLLOW
_SEARCHES = 8
_GONE = (FileNotFoundError, NotADirectoryError)


def main(mode: str, directory: str, copies: str, instant: str, *command: str) -> None:
    enter_view(directory, is_read_only=mode == "ro")
    while command[0].startswith("--without="):
        leave_out(os.path.join(directory, command[0].partition("=")[2]))
        command = command[1:]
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
    began_ns, frozen = plan["began_ns"], set(plan["frozen"])
    libc.mount(instant, instant, libc.MS_BIND)
    pending = [
        (path, os.path.join(instant, staged), entry_id)
        for path, staged, entry_id in plan["kept"]
        if not _keep(os.path.join(directory, path), os.path.join(instant, staged), entry_id)
    ]
    moved_directories = set[str]()
    for _ in range(_SEARCHES if pending else 0):  # an entry may have been renamed
        places = _places(directory, plan["listed"], moved_directories)
        pending = [
            (path, placeholder, entry_id)
            for path, placeholder, entry_id in pending
            if not (
                entry_id in places and _keep(places[entry_id], placeholder, entry_id, began_ns)
            )
        ]
    for path, placeholder, _ in pending:
        if not _keep(os.path.join(directory, path), placeholder, 0):
            (os.rmdir if os.path.isdir(placeholder) else os.unlink)(placeholder)
    if missed := [path for path, _, entry_id in pending if entry_id]:
        with open(os.path.join(instant, "missed.json"), "w", encoding="ascii") as file:
            json.dump(missed, file)
    libc.mount(None, instant, _FLAGS | libc.MS_RDONLY)
    for staged, path in plan["covers"]:
        if path in frozen and (
            path in moved_directories
            or _id_at(os.path.join(directory, path)) != plan["listed"][path]
        ):
            continue  # its entries were not found, so the reader gets the directory itself
        clone = libc.clone_mount(os.path.join(instant, staged))
        with suppress(FileNotFoundError):  # it was deleted after it was copied
            libc.attach_mount(clone, os.path.join(directory, path), follow_symlinks=False)
        os.close(clone)


def _keep(original: str, placeholder: str, entry_id: int, born_before_ns: int = 0) -> bool:
    """Mount an entry of the volume on its placeholder, if it has this ID; 0 matches any.

    At another path, only the time of birth tells a file from a new one that has got its inode.
    """
    with suppress(*_GONE):
        clone = libc.clone_mount(original, follow_symlinks=False)
        try:
            status = os.fstat(clone)
            fits = stat.S_ISDIR(status.st_mode) == os.path.isdir(placeholder)
            if born_before_ns:
                fits &= (libc.birth_ns(clone) or status.st_mtime_ns) < born_before_ns
            if fits and entry_id in (0, file_id(status)):
                libc.attach_mount(clone, placeholder, follow_symlinks=False)
                return True
        finally:
            os.close(clone)
    return False


def _places(directory: str, listed: dict[str, int], moved: set[str]) -> dict[int, str]:
    """Return the entries of the listed directories by ID. Add those that left to `moved`."""
    places: dict[int, str] = {}
    for parent, entry_id in listed.items():
        path = os.path.join(directory, parent)
        if _id_at(path) != entry_id:
            moved.add(parent)
            continue
        with suppress(*_GONE), os.scandir(path) as entries:
            for entry in entries:  # `entry.inode()` is wrong for a mount or a subvolume
                if found := _id_at(entry.path):
                    places[found] = entry.path
    return places


def _id_at(path: str) -> int | None:
    try:
        return file_id(os.lstat(path))
    except OSError:  # it is gone, or behind a symbolic link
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
