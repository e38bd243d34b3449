"""The program in the containers of `scripts/bench volume`, beside PostgreSQL.

commit       commits 20 times a second, and appends each commit's time to /commits
fdatasync    prints the median milliseconds of an 8 KiB write with fdatasync
sequential   prints the MB/s of writing and syncing 64 MiB
"""

import os
import statistics
import sys
import time

_SCRATCH = "/var/lib/postgresql/data/scratch"
_MIB = 1 << 20


def commit() -> None:
    """Commit until the first error, which ends the container."""
    import psycopg2  # only the container has it

    while True:
        try:
            connection = psycopg2.connect(host="127.0.0.1", user="postgres")
            break
        except psycopg2.OperationalError:
            time.sleep(0.05)
    connection.autocommit = True
    cursor, commits = connection.cursor(), os.open("/commits", os.O_WRONLY | os.O_APPEND)
    cursor.execute("CREATE TABLE IF NOT EXISTS ticks (at float)")
    while True:
        cursor.execute("INSERT INTO ticks VALUES (%s)", [time.monotonic()])
        os.write(commits, f"{time.monotonic()}\n".encode())
        time.sleep(0.05)


def fdatasync() -> None:
    """Overwrite a file that exists, as a database does with its log."""
    file, block, seconds = _written(16), os.urandom(8192), []
    end = time.monotonic() + 1
    while (began := time.monotonic()) < end:
        os.pwrite(file, block, len(seconds) * len(block) % (16 * _MIB))
        os.fdatasync(file)
        seconds.append(time.monotonic() - began)
    print(1000 * statistics.median(seconds))


def sequential() -> None:
    began = time.monotonic()
    _written(64)
    print(64 * _MIB / 1e6 / (time.monotonic() - began))


def _written(mebibytes: int) -> int:
    file, block = os.open(_SCRATCH, os.O_WRONLY | os.O_CREAT, 0o600), os.urandom(_MIB)
    os.unlink(_SCRATCH)
    for _ in range(mebibytes):
        os.write(file, block)
    os.fsync(file)
    return file


if __name__ == "__main__":
    {"commit": commit, "fdatasync": fdatasync, "sequential": sequential}[sys.argv[1]]()
