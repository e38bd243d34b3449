"""The program in the containers of the volume trial: a database, and a client next to it.

    volume_writer.py postgres|sqlite write|summarize|verify

`write` commits numbered rows, and appends a line to /ledger for each commit that returned. The
client runs in the database's container, so a partition does not separate the two.
"""

import ctypes
import hashlib
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from contextlib import closing

DATA = "/data/database"
_POSTGRES = {"user": 999, "group": 999, "cwd": "/"}
_SETTINGS = (
    "listen_addresses= unix_socket_directories=/tmp jit=off shared_buffers=8MB"
    " min_wal_size=2MB max_wal_size=4MB checkpoint_warning=0"
    " recovery_init_sync_method=syncfs"  # one flush instead of a thousand at each start
)
_TABLES = (
    "CREATE TABLE IF NOT EXISTS commits (run text, n int, body text, PRIMARY KEY (run, n))",
    "CREATE TABLE IF NOT EXISTS totals (run text PRIMARY KEY, n int)",
)


def _connect(kind):
    if kind == "sqlite":
        import sqlite3

        connection = sqlite3.connect(DATA, timeout=60)
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=FULL")
        connection.execute("PRAGMA wal_autocheckpoint=100")
        return connection
    import psycopg2

    return psycopg2.connect(host="/tmp", user="postgres")


def _start_postgres():
    if not os.path.exists(DATA):
        new = f"{DATA}.new"
        shutil.rmtree(new, ignore_errors=True)
        os.chown("/data", 999, 999)
        initdb = ["initdb", "--auth=trust", "--data-checksums", "--wal-segsize=1", "--no-sync"]
        subprocess.run([*initdb, new], check=True, **_POSTGRES)
        os.rename(new, DATA)
        assert ctypes.CDLL(None).syncfs(os.open(DATA, os.O_RDONLY)) == 0
    settings = [f"--{setting}" for setting in _SETTINGS.split()]
    server = subprocess.Popen(["postgres", "-D", DATA, *settings], **_POSTGRES)
    while subprocess.call(["pg_isready", "-q", "-h", "/tmp", "-U", "postgres"]):
        if server.poll() is not None:
            sys.exit("PostgreSQL did not start")
        time.sleep(0.2)


def _body(run, number):
    return hashlib.sha256(f"{run} {number}".encode()).hexdigest() * 3


def write(kind):
    """Commit until the first error, which ends the container."""
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    run, ledger = random.randbytes(6).hex(), os.open("/ledger", os.O_WRONLY | os.O_APPEND)

    def note(number, began):
        os.write(ledger, f"{os.environ['NODE']} {run} {number} {began}\n".encode())

    note(0, time.monotonic())
    if kind == "postgres":
        _start_postgres()
    connection = _connect(kind)
    cursor = connection.cursor()
    for statement in (*_TABLES, f"INSERT INTO totals VALUES ('{run}', 0)"):
        cursor.execute(statement)
    for number in range(1, sys.maxsize):
        began = time.monotonic()
        cursor.execute(
            f"INSERT INTO commits VALUES ('{run}', {number}, '{_body(run, number)}')"
        )
        cursor.execute(f"UPDATE totals SET n = n + 1 WHERE run = '{run}'")
        connection.commit()
        note(number, began)
        time.sleep(random.choice((0, 0.02, 0.1)))


def _rows(kind, statement):
    with closing(_connect(kind)) as connection:
        cursor = connection.cursor()
        cursor.execute(statement)
        return cursor.fetchall()


def summarize(kind):
    """Print each run's number of rows, its highest row, and its counter."""
    counter = "(SELECT n FROM totals WHERE totals.run = commits.run)"
    rows = _rows(kind, f"SELECT run, count(*), max(n), {counter} FROM commits GROUP BY run")
    json.dump({run: numbers for run, *numbers in rows}, sys.stdout)


def verify(kind):
    """Check every row, and run the database's own check of its files."""
    for run, number, body in _rows(kind, "SELECT run, n, body FROM commits"):
        assert body == _body(run, number), f"row {number} of {run} is damaged"
    if kind == "sqlite":
        findings = _rows(kind, "PRAGMA integrity_check")
        assert findings == [("ok",)], findings
    else:
        check = ["pg_amcheck", "--install-missing", "--heapallindexed", "--host=/tmp"]
        subprocess.run([*check, "--username=postgres", "postgres"], check=True)


if __name__ == "__main__":
    {"write": write, "summarize": summarize, "verify": verify}[sys.argv[2]](sys.argv[1])
