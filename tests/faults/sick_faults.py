"""Faults of hosts that are neither healthy nor dead: starved, damaged or stalled."""

import re
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.damage import store_damage
from tests.damage.cpu_quota import cpu_quota
from tests.damage.file_damage import DAMAGES
from tests.e2e.damaged_files.kinds import Outcome, files_in, kind_of
from tests.faults.hosts import MANAGERS, Hosts
from tests.faults.releases import SHOP
from tests.faults.round import Round
from tests.faults.symptoms import LASTING_SECONDS, reported_by
from tests.polling import eventually

_STARVED_SHARE = 0.01
"""Less than an agent needs under the trial's load. A worker can do with 15 % of a core."""
_REPAIRED = (Outcome.RESTORED, Outcome.REBUILT, Outcome.SPARE)
_WAITING_CLIENTS = 7


def _state(hosts: Hosts, host: str) -> Path:
    return hosts.scratch / host / "disk"


def _delete_damaged_data(hosts: Hosts, host: str) -> None:
    """Do what the problem advises for data that was set aside."""
    for directory in _state(hosts, host).glob("damaged/*"):
        shutil.rmtree(directory)


def starved_cpu(now: Round) -> Iterator[None]:
    share = now.chance.choice([_STARVED_SHARE, 0.15])
    host = now.victim(unreachable=share == _STARVED_SHARE)
    symptom = reported_by(host, "cpu/")
    symptoms = [symptom._replace(ids=f"{symptom.ids}|host/|unreachable/")]
    now.describe(
        f"the daemons of {host} get {share:.0%} of a core",
        *(symptoms if share == _STARVED_SHARE else ()),
    )
    with cpu_quota(now.hosts.name, host, share):
        yield


def damaged_file(now: Round) -> Iterator[None]:
    """Damage a file that the host can repair, while its containers run."""
    hosts, host = now.hosts, now.victim()
    hosts.sandbox("stop", host)
    outcomes = {
        # Without its IDs, so that each kind of file is as likely as the others.
        re.sub("[0-9a-z]{25,}", "", name): (name, kind.outcome)
        for name in sorted(files_in(_state(hosts, host)))
        if (kind := kind_of(name)) and kind.outcome in _REPAIRED
    }
    name, outcome = outcomes[now.chance.choice(list(outcomes))]
    way = now.chance.choice(list(DAMAGES))
    # The workload may remove a container, and the report with it.
    is_reported = outcome is Outcome.RESTORED and not name.startswith("containers/")
    symptoms = [reported_by(host, "file/")] if is_reported else []
    now.describe(f"the file {name} of {host} is damaged: {way}", *symptoms)
    DAMAGES[way](_state(hosts, host) / name)
    hosts.sandbox("start", host)
    yield
    _delete_damaged_data(hosts, host)


def flip_image_names(state: Path) -> None:
    """If the wrong name spreads, the services' tasks are replaced and cannot start."""
    assert store_damage.flip_bit(state, b"demo/web:1")


def damaged_store(now: Round) -> Iterator[None]:
    hosts, host = now.hosts, now.victim(MANAGERS)
    unreadable = now.chance.choice(store_damage.UNREADABLE)
    damage: Any = now.chance.choice([flip_image_names, unreadable])

    def serves() -> bool:
        return hosts.call(host, "/nodes") is not None

    def has_healed_without_trace() -> bool:
        return damage is store_damage.remove_data and serves()

    symptom = reported_by(host, "store/|daemon/etcd|file/", has_healed=has_healed_without_trace)
    now.describe(f"the store of {host} is damaged: {damage.__name__}", symptom)
    hosts.sandbox("stop", host)
    damage(_state(hosts, host))
    hosts.sandbox("start", host)
    yield
    eventually(serves, bool, LASTING_SECONDS, pause=1)
    _delete_damaged_data(hosts, host)


def stalled_share(now: Round) -> Iterator[None]:
    """Stall the backup directory, while more clients list it than there are threads."""
    hosts, asked = now.hosts, now.free(MANAGERS)[-1]

    def until_done(*words: str) -> None:
        eventually(lambda: hosts.run_shoal(asked, *words), lambda done: not done.returncode)

    until_done("backup", "schedule", "@yearly", "--to", str(hosts.share.path), "--no-volumes")
    symptom = reported_by(asked, "share/")._replace(hosts=MANAGERS)
    now.describe("the directory of the backups stalls", symptom)
    hosts.share.stall()
    with ThreadPoolExecutor(_WAITING_CLIENTS) as pool:
        try:
            for _ in range(_WAITING_CLIENTS):
                pool.submit(hosts.run_shoal, asked, "app", "backups", "-a", SHOP)
            yield
        finally:
            hosts.share.resume()
    until_done("backup", "off")
