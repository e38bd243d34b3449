"""Measure `shoal cluster create --from` after a total loss, beside the same work by hand.

The lost cluster is that of `tests/e2e/total_loss.py`, and its three apps share the data evenly.
The recovery lasts until each app answers on HTTPS. The baseline is `shoal cluster create` on as
many hosts, and then one `restic restore` after the other, straight from the storage: of the
images, for `docker load`; of each dump, for a new server; and of the files. It starts no app.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO, NamedTuple

from scripts.benchmarks.tools.host import MEGABYTE, peak_megabytes
from tests.e2e.backup_client import PASSPHRASE
from tests.e2e.images.database_images import MARIADB, POSTGRES
from tests.e2e.ssh_hosts import SUDO
from tests.e2e.total_loss import APPS, NEW_HOSTS, PASSWORDS, PLACE, Lost, Site, total_loss
from tests.polling import eventually

_BASELINE_HOSTS = ("m3", "m4")
_SAMPLE_SECONDS = 0.2


class _Server(NamedTuple):
    """`ping` uses TCP, which the server that creates the database does not answer."""

    image: str
    variables: str
    ping: str
    client: str


_SERVERS = {
    "shop": _Server(
        POSTGRES, "POSTGRES_PASSWORD=x", "pg_isready -h127.0.0.1", "psql -qAt -Upostgres"
    ),
    "blog": _Server(
        MARIADB,
        "MARIADB_DATABASE=blog MARIADB_ALLOW_EMPTY_ROOT_PASSWORD=1",
        "mariadb-admin -h127.0.0.1 ping",
        "mariadb -N blog",
    ),
}


def recovery(megabytes: int) -> dict[str, Any]:
    """Return the figures for this much data and for ten times as much, and their ratios."""
    if not SUDO.exists():
        raise SystemExit("the part `recovery` needs sshd and sudo: ./scripts/install --tests")
    small, large = _measure(megabytes), _measure(10 * megabytes)
    growth = {
        program: round(large["peak_mb"][program] / peak, 2)
        for program, peak in small["peak_mb"].items()
    }
    return {f"{megabytes} MB": small, f"{10 * megabytes} MB": large, "memory_ratio": growth}


def _measure(megabytes: int) -> dict[str, Any]:
    kilobytes = megabytes * 1000 // len(APPS)
    with total_loss(kilobytes, len(NEW_HOSTS) + len(_BASELINE_HOSTS)) as (site, lost):
        seconds, peaks = _recover(site, lost)
        site.hosts.on_all("kill", NEW_HOSTS)
        baseline = {
            "create": _seconds(partial(site.shoal, "cluster", "create", *_BASELINE_HOSTS)),
            "images": _seconds(partial(_load_images, site)),
            "data": _seconds(partial(_load_data, site, lost)),
        }
        _check_rows(site, kilobytes)
        stored = sum(path.stat().st_size for path in site.stored.rglob("*") if path.is_file())
    return {
        "stored_mb": round(stored / MEGABYTE),
        "recovery_s": round(seconds, 1),
        "baseline_s": {step: round(took, 1) for step, took in baseline.items()},
        "ratio": round(seconds / sum(baseline.values()), 2),
        "peak_mb": peaks,
    }


def _seconds(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def _recover(site: Site, lost: Lost) -> tuple[float, dict[str, int]]:
    """Return the seconds until all apps answer, and each program's highest peak of memory."""
    peaks: dict[str, int] = {}
    began = time.monotonic()
    with subprocess.Popen(
        ["shoal", "cluster", "create", "--from", PLACE, *NEW_HOSTS],
        env=site.laptop.environment | site.keys,
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        start_new_session=True,
    ) as command:
        while command.poll() is None:
            for program, pid in (("cli", command.pid), *_daemons(site)):
                with suppress(OSError, IndexError):  # it has ended
                    peaks[program] = max(peaks.get(program, 0), peak_megabytes(pid))
            time.sleep(_SAMPLE_SECONDS)
    if command.returncode:
        raise SystemExit("shoal cluster create --from failed")
    site.await_pages(NEW_HOSTS[0], lost.pages)
    seconds = time.monotonic() - began
    if site.digests(NEW_HOSTS[0]) != lost.digests:
        raise SystemExit("the recovered apps do not have the data of the lost ones")
    return seconds, peaks


def _daemons(site: Site) -> Iterator[tuple[str, int]]:
    for host in NEW_HOSTS:
        pids = site.hosts.pids(host)
        yield from ((name, pid) for name in ("manager", "agent") if (pid := pids.get(name)))


def _restore(site: Site, repository: str, target: Path, *selection: str) -> None:
    """Restore the newest selected snapshot of the repository that matches a pattern."""
    (found,) = site.stored.glob(repository)
    url = f"s3:{site.endpoint}/{PLACE.removeprefix('s3://')}/{found.relative_to(site.stored)}"
    restic = ("restic", "--no-cache", "--no-lock", f"--repo={url}")
    subprocess.run(
        [*restic, "restore", "latest", f"--target={target}", *selection],
        env={"PATH": os.environ["PATH"], "RESTIC_PASSWORD": PASSPHRASE, **site.keys},
        check=True,
    )


@contextmanager
def _restored(site: Site, repository: str, name: str, *selection: str) -> Iterator[BinaryIO]:
    with TemporaryDirectory() as directory:
        _restore(site, repository, Path(directory), f"--path=/{name}", *selection)
        with Path(directory, name).open("rb") as file:
            yield file


def _feed_docker(site: Site, file: BinaryIO, *words: str) -> None:
    docker = ("docker", "-H", site.hosts.hosts[_BASELINE_HOSTS[0]]["docker_host"])
    subprocess.run([*docker, *words], stdin=file, check=True)


def _load_images(site: Site) -> None:
    for app in APPS:
        with _restored(site, "apps/*", "images.tar", f"--tag=app={app}") as archive:
            _feed_docker(site, archive, "load", "--quiet")


def _load_data(site: Site, lost: Lost) -> None:
    host = _BASELINE_HOSTS[0]
    for app, server in _SERVERS.items():
        variables = (f"--env={variable}" for variable in server.variables.split())
        image = lost.image_ids[server.image]
        site.hosts.docker(host, "run", "--detach", f"--name={app}", *variables, image)
        ping = partial(site.hosts.run, host, "exec", app, *server.ping.split())
        eventually(ping, lambda done: done.returncode == 0, pause=0.2)
        with _restored(site, f"volumes/{app}_*", "dump.sql") as dump:
            _feed_docker(site, dump, "exec", "--interactive", app, *server.client.split())
    site.hosts.docker(host, "volume", "create", "wiki")
    volume = site.hosts.docker(host, "volume", "inspect", "--format={{.Mountpoint}}", "wiki")
    _restore(site, "volumes/wiki_data", Path(volume).parent)


def _check_rows(site: Site, rows: int) -> None:
    for app, server in _SERVERS.items():
        client = (
            "exec",
            "-i",
            f"--env=MYSQL_PWD={PASSWORDS[app]}",
            app,
            *server.client.split(),
        )
        found = site.hosts.docker(_BASELINE_HOSTS[0], *client, stdin="SELECT count(*) FROM t")
        if int(found) != rows:
            raise SystemExit(f"the baseline has loaded {found} of the {rows} rows of {app}")
