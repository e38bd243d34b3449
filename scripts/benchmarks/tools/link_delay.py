"""Delay on a sandbox's links, with VDE's wirefilter, which works on kernels without netem."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from scripts.benchmarks.tools.host import wait_until
from shoal.cli.sandbox.plan import SandboxPlan
from tests.e2e.mesh_network import ip


def require_wirefilter() -> None:
    if not (shutil.which("vde_switch") and shutil.which("wirefilter")):
        raise SystemExit("delay needs two more packages: apt install vde-switch vde-wirefilter")


@contextmanager
def delayed_links(plan: SandboxPlan, round_trip_ms: float) -> Iterator[None]:
    """Add this round trip between any two hosts.

    Each host's port moves to a bridge of its own, from which a delay line leads to the
    sandbox's bridge. So `shoal sandbox link HOST loss` applies at both ends of a path.
    """
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name in (host.name for host in plan.hosts):
            bridge, near, far = f"{name}-bridge", f"{name}-near", f"{name}-far"
            ip(
                plan.link_netns,
                f"link add {bridge} up type bridge forward_delay 0 mcast_snooping 0",
                *(f"tuntap add {tap} mode tap" for tap in (near, far)),
                f"link set {near} master {bridge} up",
                f"link set {far} master shoal up",
            )
            hub = directory / name
            _start(stack, plan, "vde_switch", "--hub", "--tap", near, "--sock", str(hub))
            wait_until((hub / "ctl").exists, "vde_switch listens")
            line = ("-v", f"{hub}:tap://{far}", "-d", f"{round_trip_ms / 4:g}")
            _start(stack, plan, "wirefilter", *line)
            ip(plan.link_netns, f"link set {name} master {bridge}")
            stack.callback(ip, plan.link_netns, f"link set {name} master shoal")
        yield


def _start(stack: ExitStack, plan: SandboxPlan, *command: str) -> None:
    """Run a program until the stack closes. VDE's programs need an open standard input."""
    process = subprocess.Popen(
        ["nsenter", f"--net=/run/netns/{plan.link_netns}", *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
    )
    stack.enter_context(process)
    stack.callback(process.kill)
