"""Runs the benchmark that `scripts/bench` was given."""

import argparse
import json
import os
import sys
from collections.abc import Callable, Mapping
from typing import Any

from scripts.benchmarks import (
    api,
    backups,
    beside_build,
    binds,
    build,
    cp,
    dashboard,
    deploy,
    dns,
    endpoints,
    features,
    floating_ip,
    git,
    hosts,
    idle,
    image,
    ingress,
    layers,
    log_level,
    logs,
    loss,
    memory,
    mesh,
    move,
    names,
    network,
    outdated,
    overload,
    reboot,
    redeploys,
    regression,
    release,
    remove,
    restart,
    run,
    scale,
    schedule,
    stalls,
    start,
    store,
    stuck_updates,
    update,
    volume,
)
from scripts.benchmarks.cost import parts as cost
from scripts.benchmarks.everyday import parts as everyday
from scripts.benchmarks.failover import parts as failover
from scripts.benchmarks.flags import build_parser
from scripts.benchmarks.tools.comparison import Others
from scripts.benchmarks.web_app import parts as web_app


def main() -> int:
    """Run one benchmark and print its result as a JSON object."""
    arguments = build_parser().parse_args()
    # The programs that a benchmark starts must not print into its result.
    with os.fdopen(os.dup(sys.stdout.fileno()), "w") as result:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        found = _MEASURES[arguments.what](arguments)
        print(json.dumps(found), file=result)
    return exit_status(found)


def exit_status(found: Mapping[str, Any]) -> int:
    """Print the messages in a result's `regressions`, and return 1 if it has any."""
    regressions = found.get("regressions", ())
    for message in regressions:
        print(f"error: {message}", file=sys.stderr)
    return 1 if regressions else 0


def _others(arguments: argparse.Namespace) -> Others:
    return Others(arguments.commit, has_swarm=arguments.swarm)


_MEASURES: Mapping[str, Callable[[argparse.Namespace], dict[str, Any]]] = {
    "api": lambda arguments: api.api(
        arguments.parts,
        arguments.services,
        arguments.tasks,
        arguments.rounds,
        arguments.seconds,
        _others(arguments),
    ),
    "cost": lambda arguments: cost.cost(arguments.parts, arguments.rounds, _others(arguments)),
    "regression": lambda arguments: regression.regression(
        arguments.commit,
        arguments.baseline,
        arguments.rounds,
        arguments.idle_seconds,
        arguments.tolerance,
    ),
    "start": lambda arguments: start.start(
        arguments.replicas, arguments.rounds, arguments.runtimes, _others(arguments)
    ),
    "run": lambda arguments: run.run(arguments.rounds),
    "remove": lambda arguments: remove.remove(arguments.replicas),
    "update": lambda arguments: update.update(
        arguments.replicas,
        arguments.parallelism,
        arguments.rounds,
        arguments.runtimes,
        arguments.orders,
        _others(arguments),
    ),
    "memory": lambda arguments: memory.memory(arguments.replicas, arguments.commit),
    "idle": lambda arguments: idle.idle(
        arguments.replicas, arguments.seconds, arguments.parts, _others(arguments)
    ),
    "network": lambda arguments: network.network(arguments.rounds, arguments.seconds),
    "failover": lambda arguments: failover.failover(
        arguments.parts, arguments.rounds, _others(arguments)
    ),
    "features": lambda arguments: features.features(arguments.parts, arguments.rounds),
    "loss": lambda arguments: loss.packet_loss(arguments.percent, arguments.seconds),
    "dns": lambda arguments: dns.dns_records(arguments.rounds),
    "everyday": lambda arguments: everyday.everyday(
        everyday.Cases(
            arguments.sizes,
            arguments.connections,
            arguments.commit,
            arguments.rounds,
            arguments.only,
        )
    ),
    "endpoints": lambda arguments: endpoints.endpoints(
        arguments.few, arguments.many, arguments.rounds
    ),
    "ingress": lambda arguments: ingress.ingress(
        **{flag: getattr(arguments, flag) for flag in ingress.COUNTS}
    ),
    "deploy": lambda arguments: deploy.deploy(
        arguments.files, arguments.rounds, arguments.commit
    ),
    "beside-build": lambda arguments: beside_build.beside_build(arguments.rounds),
    "git": lambda arguments: git.git(arguments.rounds, arguments.branches),
    "outdated": lambda arguments: outdated.outdated(arguments.apps),
    "overload": lambda arguments: overload.overload(
        arguments.percent / 100, arguments.minutes, arguments.apps
    ),
    "redeploys": lambda arguments: redeploys.redeploys(arguments.rounds),
    "release": lambda arguments: release.release(
        arguments.parts, arguments.rounds, arguments.runs
    ),
    "restart": lambda arguments: restart.restart(
        arguments.percent / 100,
        arguments.managers,
        arguments.workers,
        arguments.containers,
        mesh=arguments.mesh,
    ),
    "dashboard": lambda arguments: dashboard.dashboard(
        arguments.replicas, arguments.tasks, arguments.pages, arguments.seconds
    ),
    "logs": lambda arguments: logs.logs(arguments.megabytes, arguments.rounds),
    "log-level": lambda arguments: log_level.log_level(arguments.lines, arguments.rounds),
    "names": lambda arguments: names.names(
        arguments.services, arguments.askers, arguments.seconds
    ),
    "mesh": lambda arguments: mesh.mesh(
        arguments.parts, arguments.rounds, arguments.loss_seconds
    ),
    "floating-ip": lambda arguments: floating_ip.floating_ip(
        arguments.parts, arguments.rounds, arguments.loss_seconds
    ),
    "reboot": lambda arguments: reboot.reboot(arguments.parts, has_mesh=arguments.mesh),
    "volume": lambda arguments: volume.volume(arguments.parts, arguments.rounds),
    "web-app": lambda arguments: web_app.web_app(
        web_app.Cases(
            arguments.parts,
            arguments.versions,
            arguments.commit,
            arguments.variants,
            arguments.replicas,
            arguments.rates,
            arguments.rounds,
        )
    ),
    "scale": lambda arguments: scale.scale(
        arguments.nodes, arguments.heartbeat, arguments.idle_seconds, arguments.until
    ),
    "stalls": lambda arguments: stalls.stalls(arguments.parts),
    "store": lambda arguments: store.store(arguments.configs, arguments.rounds),
    "build": lambda arguments: build.build(
        arguments.parts, arguments.files, arguments.first_files, arguments.rounds
    ),
    "image": lambda arguments: image.image(arguments.replicas, arguments.megabytes),
    "hosts": lambda arguments: hosts.hosts(
        arguments.sizes, arguments.commit, start_only=arguments.start_only
    ),
    "backups": lambda arguments: backups.backups(
        arguments.parts, arguments.megabytes, arguments.recovery_megabytes
    ),
    "cp": lambda arguments: cp.cp(arguments.files),
    "move": lambda arguments: move.move(arguments.megabytes, arguments.files, arguments.rate),
    "binds": lambda arguments: binds.binds(
        arguments.megabytes, arguments.files, is_writable=arguments.writable
    ),
    "layers": lambda arguments: layers.layers(
        arguments.layers, arguments.files, arguments.rounds
    ),
    "stuck-updates": lambda arguments: stuck_updates.stuck_updates(
        arguments.commit, arguments.updates, arguments.nodes, arguments.passes
    ),
    "schedule": lambda arguments: schedule.schedule(
        arguments.tasks, arguments.nodes, arguments.more, arguments.passes
    ),
}
