"""Test the guarantees with random faults under load, on a sandbox."""

import argparse
import itertools
import os
import random
import shutil
import signal
import statistics
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from tests.e2e.cluster import ROOT
from tests.e2e.mesh_cluster import mesh_flags
from tests.faults.faults import ALONE, FAULTS, unsuitable_faults
from tests.faults.hosts import HOSTS, MANAGERS, running_hosts
from tests.faults.instrumented_host import PLANTS
from tests.faults.symptoms import LASTING_SECONDS
from tests.faults.trial import Trial
from tests.faults.volume_faults import VOLUME_FAULTS
from tests.faults.volume_hosts import volume_hosts
from tests.faults.volume_trial import DATABASES, VolumeTrial

_SECONDS = (1, 4, 8, 20, LASTING_SECONDS)
"""Fault durations, below and above the leader's lease and the node-down timeout."""

_say = partial(print, flush=True)


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/faults", description=__doc__)
    parser.add_argument(
        "--workload",
        choices=("services", "volumes"),
        default="services",
        help="services on 3 managers and 2 workers, or PostgreSQL and SQLite on replicated"
        " volumes of 3 managers",
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="chooses the faults and their hosts"
    )
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--minutes", type=float, default=10, help="no fault begins after that")
    length.add_argument(
        "--rounds", type=int, help="the number of rounds, however long they take"
    )
    parser.add_argument(
        "--fault", action="append", choices=FAULTS | VOLUME_FAULTS, help="only of these kinds"
    )
    parser.add_argument(
        "--lasting", action="store_true", help="every fault lasts until it is reported"
    )
    parser.add_argument("--plant", choices=PLANTS, help="a bug that the checks should find")
    parser.add_argument("--mesh", action="store_true", help="connect the hosts with a mesh")
    parser.add_argument(
        "--behind-nat",
        action="append",
        default=[],
        choices=HOSTS,
        help="put this host behind a NAT router; repeatable; implies --mesh",
    )
    options = parser.parse_args()
    options.mesh = options.mesh or bool(options.behind_nat)
    unsuitable = _unsuitable_faults(options)
    for name in unsuitable.keys() & set(options.fault or ()):
        parser.error(f"--fault {name} {unsuitable[name]}")
    options.fault = options.fault or [n for n in FAULTS | VOLUME_FAULTS if n not in unsuitable]
    if options.workload == "volumes" and not set(options.behind_nat) <= set(MANAGERS):
        parser.error(f"--workload volumes has only the hosts {', '.join(MANAGERS)}")
    if options.workload == "volumes" and options.lasting:
        parser.error("--lasting needs --workload services")
    if os.geteuid() != 0:
        parser.error("a sandbox needs root")
    return options


def _unsuitable_faults(options: argparse.Namespace) -> dict[str, str]:
    if options.workload == "volumes":
        return dict.fromkeys(FAULTS.keys() - VOLUME_FAULTS, "needs --workload services")
    found = unsuitable_faults(has_mesh=options.mesh, has_nat=bool(options.behind_nat))
    return found | dict.fromkeys(VOLUME_FAULTS.keys() - FAULTS, "needs --workload volumes")


def _rounds(options: argparse.Namespace) -> Iterator[int]:
    if options.rounds is not None:
        return iter(range(1, options.rounds + 1))
    end = time.monotonic() + 60 * options.minutes
    return itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(1))


def _try_services(options: argparse.Namespace, records: Path, flags: list[str]) -> str:
    chance, kinds, deck = random.Random(options.seed), options.fault, list[str]()
    with running_hosts(records, options.plant, *flags) as hosts:
        try:
            trial = Trial(hosts, options.seed)
            for _ in _rounds(options):
                # use every kind before repeating one
                deck = deck or chance.sample(kinds, len(kinds))
                seconds = LASTING_SECONDS if options.lasting else chance.choice(_SECONDS)
                # A lasting fault comes alone, because one could hide the other.
                is_alone = seconds == LASTING_SECONDS or ALONE.intersection(deck[-2:])
                count = 1 if is_alone else chance.randint(1, 2)
                trial.attack([deck.pop() for _ in deck[:count]], seconds, _say)
            trial.finish()
        except AssertionError:
            for path in ("/nodes", "/services", "/tasks"):  # recorded in the history file
                hosts.request("m1", "GET", path)
            raise
    counts = {"operations on objects": sum(map(len, trial.objects.operations.values()))}
    counts["writers of the renamed service's volume"] = trial.renames.writers
    return ", ".join(f"{n} {what}" for what, n in (counts | trial.releases.seen).items())


def _try_volumes(options: argparse.Namespace, records: Path, flags: list[str]) -> str:
    chance, kinds, deck = random.Random(options.seed), options.fault, list[str]()
    with volume_hosts(records, options.plant, *flags) as hosts:
        try:
            trial = VolumeTrial(hosts, options.seed, _say)
            for number in _rounds(options):
                deck = deck or chance.sample(kinds, len(kinds))
                role = chance.choice(("primary", "primary", "copy"))
                # A short fault is repaired while the cluster is still reacting to it.
                seconds = chance.uniform(0, 5) if chance.random() < 0.3 else None
                _say(f"{number}: ", end="")
                trial.attack(deck.pop(), chance.choice(list(DATABASES)), role, seconds)
                if chance.random() < 0.75:
                    trial.settle()
                time.sleep(chance.uniform(0, 1.5))
            counts = trial.finish()
        except AssertionError:
            hosts.record_state()
            raise
    for fault, outages in sorted(trial.outages.items()):
        times = f"{statistics.median(outages):.1f} s (median), {max(outages):.1f} s at most"
        _say(f"{fault}: in {len(outages)} rounds, commits resumed after {times}")
    return f"{counts['commits']} acknowledged commits and {counts['failovers']} failovers"


def main() -> int:
    options = _options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    records = ROOT / "build" / "faults" / str(options.seed)
    shutil.rmtree(records, ignore_errors=True)
    records.mkdir(parents=True)
    _say(f"requests, answers and the hosts' logs go to {records}")
    flags = list(mesh_flags(options.behind_nat)) if options.mesh else []
    attempt = _try_volumes if options.workload == "volumes" else _try_services
    try:
        _say(f"seed {options.seed}: no violation, with {attempt(options, records, flags)}")
    except AssertionError as violation:
        _say(f"seed {options.seed}: VIOLATION: {violation}")
        return 1
    return 0


sys.exit(main())
