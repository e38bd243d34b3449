"""Measure a second backup of a volume of which 1 % has changed, and the memory of backups.

The volume is on a worker, and the destination is a directory on the manager. "Sent" is all that
leaves the worker's network interface. Files are random bytes, and rows are 1 KB of hex digits.

    files       1 % of the files of 100 KB are rewritten
    one-file    1 % of a single file is rewritten, in one place
    postgres    the newest 1 % of a table's rows are updated; then, as `scattered`, every
                hundredth row, which changes every chunk of the dump
    unchanged   instead: a backup of 200,000 unchanged files and a log that grows, with the
                last release and with this one
    recovery    instead: `shoal cluster create --from` after a total loss, beside restic by
                hand, with --recovery-megabytes of data and with ten times as much
    dropped     instead: a first backup of 300 MB on hosts with 2 GB of memory, over a link of
                20 Mbit/s that drops all packets for 5 s every minute
    reset       the same, but the link resets all connections
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from scripts.benchmarks.broken_link import CUTS, broken_link
from scripts.benchmarks.recovery import recovery
from scripts.benchmarks.tools.host import MEGABYTE, peak_megabytes, wait_until
from scripts.benchmarks.tools.processor_time import processor_seconds
from tests.e2e.cluster import ROOT, Cluster, container_of
from tests.e2e.images.database_images import POSTGRES, import_postgres
from tests.upgrade.versions import EIGHTH, TODAY, Version, earlier

_FILES_PER_MEGABYTE, _ROWS_PER_MEGABYTE = 10, 1000
_SAMPLE_SECONDS = 0.1
_UNCHANGED_FILES = 200_000
_TEXT = "(SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 31) WHERE id = id)"
Figures = Iterator[tuple[str, dict[str, float]]]


class _Bench:
    """One manager and one worker, and the peak memory of their restic processes."""

    def __init__(self, cluster: Cluster, work: Path) -> None:
        self.cluster = cluster
        self._work = work
        self._restic_peak = 0

    def shoal(self, *words: str) -> None:
        host = self.cluster.hosts["m1"]["docker_host"]
        environment = {**os.environ, "SHOAL_BACKUP_PASSPHRASE": "benchmark"}
        command = [*self.cluster.shoal, "-H", host, *words]
        process = subprocess.Popen(command, cwd=self._work, env=environment, stdout=sys.stderr)
        while process.poll() is None:
            self._restic_peak = max((self._restic_peak, *_restic_peaks(self._pid("agent"))))
            time.sleep(_SAMPLE_SECONDS)
        if process.returncode:
            raise SystemExit(f"shoal {' '.join(words)} failed")

    def deploy(self, app: str, service: dict[str, Any], path: str) -> Path:
        """Deploy an app with one volume on the worker; return the volume's directory."""
        placed = {"placement": {"constraints": ["node.hostname==w1"]}}
        service |= {"pull_policy": "never", "volumes": [f"data:{path}"], "deploy": placed}
        project = {"name": app, "services": {"main": service}, "volumes": {"data": {}}}
        (self._work / "compose.yaml").write_text(json.dumps(project))
        self.shoal("deploy")
        form = "--format={{.Mountpoint}}"
        return Path(self.cluster.docker("w1", "volume", "inspect", form, f"{app}_data"))

    def schedule(self) -> None:
        """Set the schedule; forget the 64 MB that the key of the cluster's own backup takes."""
        self.shoal(
            "backup", "schedule", "@yearly", "--to", str(self._work / "backups"), "--no-volumes"
        )
        for program in ("agent", "manager"):
            Path(f"/proc/{self._pid(program)}/clear_refs").write_text("5")

    def first_backup(self, app: str) -> None:
        self._restic_peak = 0
        self.shoal("backup", "schedule", "--volumes", app)
        self.shoal("app", "backup", app)

    def next_backup(self, app: str) -> dict[str, float]:
        """Return a backup's figures; the peaks include the first backup."""
        before, used, began = self._sent(), self._processor_seconds(), time.monotonic()
        self.shoal("app", "backup", app)
        seconds, sent = time.monotonic() - began, self._sent() - before
        status = self.cluster.call("m1", f"/shoal/v1/apps/{app}/backups/status")
        size = status["Volumes"][0]["Size"]
        return {
            "size_mb": round(size / MEGABYTE),
            "sent_mb": round(sent / MEGABYTE, 1),
            "sent_percent": round(100 * sent / size, 2),
            "seconds": round(seconds, 1),
            "cpu_seconds": round(self._processor_seconds() - used, 1),
            "restic_peak_mb": self._restic_peak,
            **self.peaks(),
        }

    def peaks(self) -> dict[str, float]:
        return {
            f"{name}_peak_mb": peak_megabytes(self._pid(name)) for name in ("agent", "manager")
        }

    def _processor_seconds(self) -> float:
        """Of the worker's agent and the manager, with their ended children, such as restic."""
        pids = map(self._pid, ("agent", "manager"))
        return sum(processor_seconds(pid, children=True) for pid in pids)

    def _pid(self, program: str) -> int:
        return self.cluster.pids("w1" if program == "agent" else "m1")[program] or 0

    def _sent(self) -> int:
        for line in Path(f"/proc/{self._pid('agent')}/net/dev").read_text().splitlines():
            if line.split()[0] == "eth0:":
                return int(line.split()[9])
        raise SystemExit("the worker has no interface eth0")


def _restic_peaks(agent: int) -> Iterator[int]:
    for entry in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError, IndexError):  # it has ended
            pid, name, _, parent = entry.read_text().split()[:4]
            if name == "(restic)" and int(parent) == agent:
                yield peak_megabytes(int(pid))


def _files(bench: _Bench, megabytes: int) -> Figures:
    volume = bench.deploy("files", {"image": "demo/sleep:1"}, "/data")
    numbers = range(megabytes * _FILES_PER_MEGABYTE)

    def write(chosen: range) -> None:
        for number in chosen:
            (folder := volume / str(number // 100)).mkdir(exist_ok=True)
            (folder / str(number)).write_bytes(os.urandom(MEGABYTE // _FILES_PER_MEGABYTE))

    write(numbers)
    bench.first_backup("files")
    write(numbers[::100])
    yield "files", bench.next_backup("files")


def _one_file(bench: _Bench, megabytes: int) -> Figures:
    path = bench.deploy("large", {"image": "demo/sleep:1"}, "/data") / "file"
    with path.open("wb") as file:
        file.writelines(os.urandom(MEGABYTE) for _ in range(megabytes))
    bench.first_backup("large")
    with path.open("r+b") as file:
        file.seek(megabytes * MEGABYTE // 2)
        file.write(os.urandom(megabytes * MEGABYTE // 100))
    yield "one-file", bench.next_backup("large")


def _postgres(bench: _Bench, megabytes: int) -> Figures:
    cluster, rows = bench.cluster, megabytes * _ROWS_PER_MEGABYTE
    import_postgres(cluster, "w1")
    service = {"image": POSTGRES, "environment": {"POSTGRES_PASSWORD": "benchmark"}}
    bench.deploy("rows", service, "/var/lib/postgresql/data")
    inside = ("exec", "--user=999", container_of(cluster, "w1", "rows_main"))
    ready = (*inside, "pg_isready", "--host=127.0.0.1", "--username=postgres")
    wait_until(lambda: cluster.run("w1", *ready).returncode == 0, "PostgreSQL is ready")

    def sql(statement: str) -> None:
        docker = ("docker", "-H", cluster.hosts["w1"]["docker_host"], *inside)
        psql = ("psql", "--username=postgres", "--command", statement)
        subprocess.run([*docker, *psql], check=True, stdout=sys.stderr)

    sql(f"CREATE TABLE t AS SELECT id, {_TEXT} AS body FROM generate_series(1, {rows}) id")  # noqa: S608
    bench.first_backup("rows")
    for name, chosen in (("postgres", f"id > {rows * 0.99}"), ("scattered", "id % 100 = 0")):
        sql(f"UPDATE t SET body = {_TEXT} WHERE {chosen}")  # noqa: S608 - constants
        yield name, bench.next_backup("rows")


_CHANGES: dict[str, Callable[[_Bench, int], Figures]] = {
    "files": _files,
    "one-file": _one_file,
    "postgres": _postgres,
}
PARTS = (*_CHANGES, "unchanged", "recovery", *CUTS)


def backups(
    parts: Sequence[str], sizes: Sequence[int], recovery_megabytes: int
) -> dict[str, Any]:
    """Return the figures of each part, for each size in MB on a new cluster."""
    subprocess.run([str(ROOT / "scripts" / "images")], check=True, stdout=sys.stderr)
    found = {}
    if changes := [part for part in parts if part in _CHANGES]:
        found = {f"{megabytes} MB": _measure(changes, megabytes) for megabytes in sizes}
    if "unchanged" in parts:
        with earlier(EIGHTH) as release:
            found["unchanged"] = {"last release": _unchanged(release), "now": _unchanged(TODAY)}
    if "recovery" in parts:
        found["recovery"] = recovery(recovery_megabytes)
    return found | {cut: broken_link(cut) for cut in CUTS if cut in parts}


def _unchanged(version: Version) -> dict[str, Any]:
    """Return the times of three backups, and how often the container was paused."""
    cluster = Cluster(f"b{os.getpid() % 100000}")
    cluster.shoal = (str(version.shoal),)
    try:
        cluster.up(1, 1)
        cluster.load("busybox-latest")
        with tempfile.TemporaryDirectory() as directory:
            bench = _Bench(cluster, Path(directory))
            bench.schedule()
            log = ["sh", "-c", "while :; do echo line >>/data/log; sleep 0.2; done"]
            volume = bench.deploy("many", {"image": "busybox:latest", "command": log}, "/data")
            for number in range(_UNCHANGED_FILES):
                if not number % 1000:
                    (folder := volume / str(number)).mkdir()
                (folder / str(number)).write_text("same")
            bench.first_backup("many")
            runs = [bench.next_backup("many") for _ in range(3)]
            events = ("events", "--since=1", "--until=0s")
            pauses = cluster.docker("w1", *events, "--filter=event=pause").splitlines()
            times = {name: [run[name] for run in runs] for name in ("seconds", "cpu_seconds")}
            return {**times, "pauses": len(pauses)}
    finally:
        cluster.sandbox("down", seconds=600)


def _measure(parts: Sequence[str], megabytes: int) -> dict[str, Any]:
    cluster = Cluster(f"b{os.getpid() % 100000}")
    try:
        cluster.up(1, 1)
        cluster.load("demo-sleep-1")
        with tempfile.TemporaryDirectory() as directory:
            bench = _Bench(cluster, Path(directory))
            bench.schedule()
            found = {"before": bench.peaks()}
            for part in parts:
                found.update(_CHANGES[part](bench, megabytes))
            return found
    finally:
        cluster.sandbox("down")
