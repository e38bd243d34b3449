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
from tests.faults.error_hosts import RUNTIMES, error_hosts
from tests.faults.error_trial import ErrorTrial
from tests.faults.faults import ALONE, FAULTS, unsuitable_faults
from tests.faults.host_errors import HOST_ERRORS
from tests.faults.hosts import HOSTS, MANAGERS, running_hosts
from tests.faults.instrumented_host import PLANTS
from tests.faults.soak import run_soak
from tests.faults.symptoms import LASTING_SECONDS
from tests.faults.trial import Trial
from tests.faults.volume_faults import VOLUME_FAULTS
from tests.faults.volume_hosts import volume_hosts
from tests.faults.volume_trial import DATABASES, VolumeTrial

_SECONDS = (1, 4, 8, 20, LASTING_SECONDS)
"""Fault durations, below and above the leader's lease and the node-down timeout."""
_ONLY_FOR = {
    "lasting": ("services",),
    "mesh": ("services", "volumes"),
    "plant": ("services", "volumes"),
    "fault": ("services", "volumes", "host-errors"),
    "errors": ("host-errors",),
    "per_host": ("host-errors",),
    "runtime": ("host-errors", "soak"),
}

_say = partial(print, flush=True)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="scripts/faults", description=__doc__)
    parser.add_argument(
        "--workload",
        choices=_WORKLOADS,
        default="services",
        help="services on 3 managers and 2 workers; PostgreSQL and SQLite on replicated"
        " volumes of 3 managers; short host errors on 1 manager and 2 workers; or a soak of"
        " one node without faults, in which nothing may pile up",
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="chooses the faults and their hosts"
    )
    length = parser.add_mutually_exclusive_group()
    length.add_argument(
        "--minutes", type=float, help="no round begins after that (default: 10; soak: 30)"
    )
    length.add_argument("--errors", type=int, help="host-errors: end after so many have hit")
    length.add_argument(
        "--rounds", type=int, help="the number of rounds, however long they take"
    )
    parser.add_argument(
        "--fault",
        action="append",
        choices=FAULTS | VOLUME_FAULTS | HOST_ERRORS,
        help="only of these kinds",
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
    parser.add_argument("--runtime", choices=RUNTIMES, help="host-errors, soak (default: runc)")
    parser.add_argument(
        "--per-host", type=int, help="host-errors: errors per host and round (default: 2)"
    )
    return parser


def _options() -> argparse.Namespace:
    parser = _parser()
    options = parser.parse_args()
    options.mesh = options.mesh or bool(options.behind_nat)
    for name, workloads in _ONLY_FOR.items():
        if getattr(options, name) and options.workload not in workloads:
            parser.error(
                f"--{name.replace('_', '-')} needs --workload {' or '.join(workloads)}"
            )
    if options.minutes is None:
        options.minutes = 30 if options.workload == "soak" else 10
    if options.workload == "host-errors" and not shutil.which("strace"):
        parser.error("strace is missing; ./scripts/install --tests brings it")
    unsuitable = _unsuitable_faults(options)
    for name in unsuitable.keys() & set(options.fault or ()):
        parser.error(f"--fault {name} {unsuitable[name]}")
    options.fault = options.fault or [
        n for n in FAULTS | VOLUME_FAULTS | HOST_ERRORS if n not in unsuitable
    ]
    if options.workload == "volumes" and not set(options.behind_nat) <= set(MANAGERS):
        parser.error(f"--workload volumes has only the hosts {', '.join(MANAGERS)}")
    if os.geteuid() != 0:
        parser.error("a sandbox needs root")
    return options


def _unsuitable_faults(options: argparse.Namespace) -> dict[str, str]:
    if options.workload == "host-errors":
        return dict.fromkeys(FAULTS | VOLUME_FAULTS, "needs --workload services or volumes")
    found = dict.fromkeys(HOST_ERRORS, "needs --workload host-errors")
    if options.workload == "volumes":
        return found | dict.fromkeys(FAULTS.keys() - VOLUME_FAULTS, "needs --workload services")
    found |= unsuitable_faults(has_mesh=options.mesh, has_nat=bool(options.behind_nat))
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


def _try_host_errors(options: argparse.Namespace, records: Path, _flags: list[str]) -> str:
    with error_hosts(records, options.runtime or "runc", workers=2) as hosts:
        trial = ErrorTrial(hosts, options.seed, _say)
        for _ in itertools.count() if options.errors else _rounds(options):
            trial.attack(options.fault, options.per_host or 2)
            if options.errors and trial.injected.total() >= options.errors:
                break
    _say(", ".join(f"{count} {kind}" for kind, count in trial.injected.most_common()))
    summary = f"{trial.injected.total()} errors; rounds with named damage: {trial.named}"
    assert not trial.silent, f"silent damage in rounds {trial.silent}, with {summary}"
    return summary


def _try_soak(options: argparse.Namespace, records: Path, _flags: list[str]) -> str:
    with error_hosts(records, options.runtime or "runc", workers=0) as hosts:
        return run_soak(hosts, _rounds(options), _say)


_WORKLOADS = {
    "services": _try_services,
    "volumes": _try_volumes,
    "host-errors": _try_host_errors,
    "soak": _try_soak,
}


def main() -> int:
    options = _options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    records = ROOT / "build" / "faults" / str(options.seed)
    shutil.rmtree(records, ignore_errors=True)
    records.mkdir(parents=True)
    _say(f"requests, answers and the hosts' logs go to {records}")
    flags = list(mesh_flags(options.behind_nat)) if options.mesh else []
    attempt = _WORKLOADS[options.workload]
    try:
        _say(f"seed {options.seed}: no violation, with {attempt(options, records, flags)}")
    except AssertionError as violation:
        _say(f"seed {options.seed}: VIOLATION: {violation}")
        return 1
    return 0


sys.exit(main())
