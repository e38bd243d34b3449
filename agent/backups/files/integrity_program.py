"""Counts the files in a restored DIRECTORY, and checks its SQLite databases and links.

Prints the numbers and the first damage as JSON. SQLite opens files by name, so it runs confined
to the directory. Runs in isolated Python, so it imports only the standard library and a helper.
"""

import json
import os
import resource
import sqlite3
import stat
import sys
from contextlib import closing
from urllib.parse import quote

from agent.disk.confinement import confine

_HEADER = b"SQLite format 3\0"
_MEMORY_BYTES = 1 << 30
_DAMAGED = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def main(directory: str) -> None:
    resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES, _MEMORY_BYTES))
    confine(directory)
    files, databases, damage = 0, [], ""
    for parent, _, names in os.walk("/"):
        for path in (os.path.join(parent, name) for name in names):
            files += 1
            if _is_database(path):
                databases.append(path)
            else:
                damage = damage or _damage_of_link(path)
    unchecked = 0
    for path in databases:
        if (verdict := _verdict(path)) is None:
            unchecked += 1
        elif verdict != "ok":
            damage = f"the SQLite database {path[1:]!a} is damaged: {verdict}"
            break
    found = {"files": files, "databases": len(databases), "unchecked": unchecked}
    sys.stdout.write(json.dumps({**found, "damage": damage}))


def _is_database(path: str) -> bool:
    if not stat.S_ISREG(os.lstat(path).st_mode):
        return False
    with open(path, "rb") as file:
        return file.read(len(_HEADER)) == _HEADER


def _damage_of_link(path: str) -> str:
    """Find a target that is not UTF-8, which restic 0.14 has changed and no name has mended."""
    if not os.path.islink(path) or os.path.exists(path):
        return ""
    if "\ufffd".encode() not in os.readlink(os.fsencode(path)):
        return ""
    return (
        f"the link {path[1:]!a} came back broken, because this restic cannot store a target"
        " that is not UTF-8: rename the target and link it again, or upgrade restic"
    )


def _verdict(path: str) -> str | None:
    """Return what SQLite says; None if the database needs an extension of its program."""
    for check in ("integrity_check", "quick_check"):  # the second calls no function of an index
        try:
            address = f"file:{quote(os.fsencode(path))}?mode=rw"
            with closing(sqlite3.connect(address, uri=True)) as database:
                database.execute("PRAGMA temp_store = MEMORY")
                return "; ".join(row[0] for row in database.execute(f"PRAGMA {check}(3)"))
        except sqlite3.Error as error:
            # A newer SQLite's schema is "malformed" for this one.
            is_unknown = "malformed database schema" in str(error)
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in _DAMAGED and not is_unknown:
                return str(error)
    return None


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except (OSError, MemoryError) as error:
        sys.exit(f"cannot check the restored files: {error!r}")
