"""Test the guarantees: random faults under load on 3 managers and 2 workers."""

import argparse
import os
import random
import shutil
import signal
import sys
import time
from functools import partial

from tests.e2e.cluster import ROOT
from tests.e2e.mesh_cluster import mesh_flags
from tests.faults.faults import FAULTS, unsuitable_faults
from tests.faults.hosts import HOSTS, running_hosts
from tests.faults.instrumented_host import PLANTS
from tests.faults.trial import Trial

_SECONDS = (1, 4, 8, 20)
"""Fault durations, below and above the leader's lease and the node-down timeout."""


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/faults", description=__doc__)
    parser.add_argument(
        "--seed", type=int, default=1, help="chooses the faults and their hosts"
    )
    parser.add_argument("--minutes", type=float, default=10, help="no fault begins after that")
    parser.add_argument("--fault", action="append", choices=FAULTS, help="only of these kinds")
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
    unsuitable = unsuitable_faults(has_mesh=options.mesh, has_nat=bool(options.behind_nat))
    for name in unsuitable.keys() & set(options.fault or ()):
        parser.error(f"--fault {name} {unsuitable[name]}")
    options.fault = options.fault or [name for name in FAULTS if name not in unsuitable]
    if os.geteuid() != 0:
        parser.error("a sandbox needs root")
    return options


def main() -> int:
    options = _options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    records = ROOT / "build" / "faults" / str(options.seed)
    shutil.rmtree(records, ignore_errors=True)
    records.mkdir(parents=True)
    say = partial(print, flush=True)
    say(f"requests, answers and the hosts' logs go to {records}")
    chance, kinds = random.Random(options.seed), options.fault
    flags = mesh_flags(options.behind_nat) if options.mesh else []
    with running_hosts(records, options.plant, *flags) as hosts:
        try:
            trial = Trial(hosts, options.seed)
            end, deck = time.monotonic() + 60 * options.minutes, list[str]()
            while time.monotonic() < end:
                # use every kind before repeating one
                deck = deck or chance.sample(kinds, len(kinds))
                names = [deck.pop() for _ in deck[: chance.randint(1, 2)]]
                trial.attack(names, chance.choice(_SECONDS), say)
            trial.finish()
        except AssertionError as violation:
            for path in ("/nodes", "/services", "/tasks"):  # recorded in the history file
                hosts.request("m1", "GET", path)
            say(f"seed {options.seed}: VIOLATION: {violation}")
            return 1
    operations = sum(map(len, trial.objects.operations.values()))
    say(f"seed {options.seed}: no violation, with {operations} operations on objects")
    return 0


sys.exit(main())
