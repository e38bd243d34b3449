"""Fetches Debian 13's build of QEMU's storage programs into Shoal's own directory. Blocking.

The build needs newer libraries than other systems have, so it gets Debian 13's libraries and
dynamic loader, too. Nothing else on the machine uses them.

    bin/NAME      a script that execs the loader
    loader/NAME   a link to the loader, so that `ps` shows the program's name
    libexec/NAME  the program
    lib/          the libraries and the loader
"""

import fcntl
import os
import re
import shutil
from pathlib import Path

from shoal.common.host.programs.debian_archive import unpack_packages
from shoal.common.host.programs.qemu_programs import (
    IMG,
    STORAGE_DAEMON,
    QemuPrograms,
    check_build,
)
from shoal.common.linux.listings import matching
from shoal.common.linux.programs import run_program
from shoal.common.linux.synced_files import sync_directory, write_synced
from shoal.model.errors import FailedPrecondition

PACKAGE = "qemu-utils"
_LOADED_LATE = "libgcc_s.so.1"  # by glibc, when a thread exits
_SCRIPT = """#!/bin/sh
home=${{0%/*}}/..
exec "$home/loader/{name}" --inhibit-cache --library-path "$home/lib" \\
    "$home/libexec/{name}" "$@"
"""


def download_qemu(directory: Path, *, is_optional: bool = False) -> QemuPrograms:
    """Fetch the current build, and replace the directory with it once it is complete.

    Running processes keep their build. `is_optional` is as for `unpack_packages`.

    Raises:
        FailedPrecondition: the build could not be fetched; the directory is unchanged.
    """
    work = directory.with_name(f"{directory.name}.download")
    try:
        directory.parent.mkdir(parents=True, exist_ok=True)
        lock = os.open(directory.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX)
            shutil.rmtree(work, ignore_errors=True)  # of an interrupted download
            unpacked, new = work / "unpacked", work / "new"
            unpack_packages(
                [PACKAGE], unpacked, with_dependencies=True, is_optional=is_optional
            )
            _assemble(unpacked, new)
            check_build(new / "bin")
            if directory.exists():
                directory.rename(work / "old")
            new.rename(directory)
            sync_directory(directory.parent)
        finally:
            shutil.rmtree(work, ignore_errors=True)
            os.close(lock)
    except (OSError, FailedPrecondition) as error:
        raise FailedPrecondition(
            f"{STORAGE_DAEMON} could not be fetched from Debian's archive (DEBIAN_MIRROR"
            f" selects another mirror): {error}"
        ) from error
    return check_build(directory / "bin")


def _assemble(unpacked: Path, target: Path) -> None:
    """Copy the programs, and only the libraries that they load."""
    loader = min(matching(unpacked, "usr/lib/*-linux-*/ld-linux*"), default=None)
    if loader is None:
        raise FailedPrecondition("the packages contain no dynamic loader")
    parts = [target / name for name in ("bin", "loader", "libexec", "lib")]
    for part in parts:
        part.mkdir(parents=True)
    libraries = {loader, loader.with_name(_LOADED_LATE)}
    for name in (STORAGE_DAEMON, IMG):
        program = unpacked / "usr/bin" / name
        libraries |= _libraries(program, loader)
        write_synced(target / "libexec" / name, program.read_bytes(), 0o755)
        write_synced(target / "bin" / name, _SCRIPT.format(name=name).encode(), 0o755)
        (target / "loader" / name).symlink_to(f"../lib/{loader.name}")
    for library in libraries:
        write_synced(target / "lib" / library.name, library.read_bytes(), 0o755)
    for part in (*parts, target):
        sync_directory(part)


def _libraries(program: Path, loader: Path) -> set[Path]:
    search = ("--inhibit-cache", "--library-path", str(loader.parent))
    listed = run_program((str(loader), *search, "--list", str(program)), seconds=60)
    if listed.status:
        raise FailedPrecondition(f"{program.name} cannot be loaded: {listed.output}")
    names = re.findall(r"^\s*(\S+) => ", listed.output, re.MULTILINE)
    return {loader.with_name(Path(name).name) for name in names}
