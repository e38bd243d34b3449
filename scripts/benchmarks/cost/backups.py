"""Measure a scheduled backup of 20 apps on one host, each with an unchanged volume of 100 kB.

A round has the backups of the cluster, the definitions and the volumes, to a directory. All
versions run it in the same minute. It is not the one round of a day that verifies and prunes,
and it lists no repository, as it would for an app with several volumes.
restic chooses the cost of a key by the machine's load, so all versions get the same keys.
Restore tests are off.

    cpu_seconds   of the daemons and all their children
    more_mb       the peak of their anonymous memory, above that before the round
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.comparison import SHOAL, Figures, Others, compared_hosts, summary
from scripts.benchmarks.tools.host import MEGABYTE, Host, wait_until
from scripts.benchmarks.tools.processor_time import processor_seconds
from shoal.common.clock import SystemClock
from shoal.model.shoal_labels import RESTORE_TEST

_APPS = 20
_VOLUME_BYTES = 100_000
_SAMPLE_SECONDS = 0.03
_LEAD_SECONDS = 10
"""A change of the schedule backs up the cluster at once. That must end before the round."""
_TIMEOUT = 900.0


def measure(others: Others, rounds: int) -> dict[str, Any]:
    """Return the medians and ratios of processor time and of memory."""
    with (
        tempfile.TemporaryDirectory() as directory,
        compared_hosts(Others(others.commits)) as hosts,
    ):
        sites = {name: _Site(host, Path(directory, name)) for name, host in hosts.items()}
        # Releases up to 0.7 store one more key, so the earlier commits come first.
        in_order = [sites[name] for name in sorted(sites, key=lambda name: name == SHOAL)]
        for site in in_order:
            site.deploy()
            if site is not in_order[0]:
                site.copy_keys(in_order[0])
            site.schedule("@yearly", "--volumes", "--to", str(site.destination))
            site.wait_for_backups()
        results = [_round(sites) for _ in range(rounds)]
    return {"cpu": summary(results, "cpu_seconds"), "memory": summary(results, "more_mb")}


class _Site:
    """A host with its apps, and the destination of its backups."""

    def __init__(self, host: Host, work: Path) -> None:
        self._host = host
        self._work = work
        self._daemons = [pid for pid in host.pids().values() if pid]
        self.destination = work / "backups"

    def deploy(self) -> None:
        service = {
            "image": "demo/sleep:1",
            "pull_policy": "never",
            "volumes": ["data:/data"],
            "deploy": {"labels": {RESTORE_TEST: "false"}, "update_config": {"monitor": "1ms"}},
        }
        self._work.mkdir()
        file = self._work / "compose.yaml"
        file.write_text(json.dumps({"services": {"main": service}, "volumes": {"data": {}}}))
        for app in (f"app{number}" for number in range(_APPS)):
            asyncio.run(self._host.checked_shoal("deploy", "--name", app, "-f", str(file)))
            volume = self._host.ask("GET", f"/volumes/{app}_data")["Mountpoint"]
            Path(volume, "file").write_bytes(os.urandom(_VOLUME_BYTES))

    def copy_keys(self, other: _Site) -> None:
        for config in other.destination.glob("volumes/*/config"):
            repository = self.destination / "volumes" / config.parent.name
            shutil.copytree(config.with_name("keys"), repository / "keys")
            shutil.copy(config, repository)

    def schedule(self, *words: str) -> None:
        command = [sys.executable, "-m", "shoal.cli", "-H", f"unix://{self._host.socket}"]
        secret = {"SHOAL_BACKUP_PASSPHRASE": "benchmark"} if "--to" in words else {}
        subprocess.run(
            [*command, "backup", "schedule", *words],
            env={**os.environ, **secret},
            stdout=subprocess.DEVNULL,
            check=True,
        )

    def wait_for_backups(self) -> None:
        def have_ended() -> bool:
            volumes = self._host.ask("GET", "/shoal/v1/backup/volumes")["Volumes"]
            if failed := [volume for volume in volumes if volume["State"] == "failed"]:
                raise SystemExit(f"a backup failed: {failed[0]['Message']}")
            return not any(volume["IsBusy"] for volume in volumes)

        wait_until(have_ended, "the backups have ended", _TIMEOUT, pause=1)

    def measure_round(self, begin: float) -> Figures:
        """Watch the destination and `/proc`: requests would cost the daemons time."""
        time.sleep(max(0, begin - 1 - _now()))
        earlier, seconds = self._snapshots(), self._processor_seconds()
        samples = [_anonymous_bytes(self._daemons)]
        started = _Children(self._daemons)

        def has_ended() -> bool:
            children = started.running()
            samples.append(_anonymous_bytes([*self._daemons, *children]))
            if children:
                return False
            return len({path.parent for path in self._snapshots() - earlier}) == _APPS

        wait_until(has_ended, "each volume has a new snapshot", _TIMEOUT, _SAMPLE_SECONDS)
        figures = {
            "cpu_seconds": round(self._processor_seconds() - seconds, 2),
            "more_mb": round((max(samples) - samples[0]) / MEGABYTE),
        }
        self.wait_for_backups()
        return figures

    def _snapshots(self) -> set[Path]:
        return set(self.destination.glob("volumes/*/snapshots/[0-9a-f]*"))

    def _processor_seconds(self) -> float:
        return sum(processor_seconds(pid, children=True) for pid in self._daemons)


def _round(sites: Mapping[str, _Site]) -> dict[str, Figures]:
    minute = int((_now() + _LEAD_SECONDS * len(sites)) // 60) + 1
    for site in sites.values():
        site.schedule(f"{minute % 60} * * * *")
    with ThreadPoolExecutor(len(sites)) as threads:
        found = threads.map(partial(_Site.measure_round, begin=minute * 60), sites.values())
        return dict(zip(sites, found, strict=True))


def _now() -> float:
    return SystemClock().now().timestamp()


class _Children:
    """The processes that the daemons start from now on, also through others."""

    def __init__(self, daemons: Iterable[int]) -> None:
        self._daemons = set(daemons)
        self._seen = _all_pids()
        self._own: set[int] = set()

    def running(self) -> set[int]:
        pids = _all_pids()
        for pid in sorted(pids - self._seen):
            with suppress(OSError, IndexError):  # it has ended
                parent = int(
                    Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]
                )
                if parent in self._daemons or parent in self._own:
                    self._own.add(pid)
        self._seen = pids
        self._own &= pids
        return self._own


def _all_pids() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


def _anonymous_bytes(pids: Iterable[int]) -> int:
    kilobytes = 0
    for pid in pids:
        with suppress(OSError, IndexError):  # it has ended
            status = Path(f"/proc/{pid}/status").read_text()
            kilobytes += int(status.partition("RssAnon:")[2].split()[0])
    return kilobytes * 1024
