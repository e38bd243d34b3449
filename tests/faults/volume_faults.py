"""The faults of the volume trial. Each injects a fault, yields, and repairs it."""

import random
import signal
from collections.abc import Callable, Iterator
from typing import NamedTuple

from shoal.cli.sandbox.processes import send_signal
from tests.faults.faults import PARTITIONS, partitioned
from tests.faults.hosts import MANAGERS
from tests.faults.volume_hosts import VolumeHosts
from tests.volume_watchdog import engines_below


class Target(NamedTuple):
    """The node that a fault hits, and the node with the same volume's other copy."""

    hosts: VolumeHosts
    chance: random.Random
    victim: str
    partner: str


class Injected(NamedTuple):
    """`is_survivable`: a cluster whose copies were current must commit during the fault."""

    description: str
    is_survivable: bool


def power_cut(target: Target) -> Iterator[Injected]:
    target.hosts.cut_power(target.victim)
    yield Injected("loses power", is_survivable=True)
    target.hosts.boot(target.victim)


def power_cut_both(target: Target) -> Iterator[Injected]:
    """Only the partner returns at first, so it must have synced every acknowledged write."""
    target.hosts.cut_power(target.victim, target.partner)
    target.hosts.boot(target.partner)
    yield Injected(f"and {target.partner} lose power; the latter boots", is_survivable=True)
    target.hosts.boot(target.victim)


def reboot(target: Target) -> Iterator[Injected]:
    target.hosts.shut_down(target.victim)
    yield Injected("shuts down in order", is_survivable=True)
    target.hosts.boot(target.victim)


def unplug(target: Target) -> Iterator[Injected]:
    target.hosts.sandbox("link", target.victim, "down")
    yield Injected("is unplugged", is_survivable=True)
    target.hosts.sandbox("link", target.victim, "up")


def partition(target: Target) -> Iterator[Injected]:
    """Separate the victim from its partner, from the third node, or from both."""
    others = [name for name in MANAGERS if name != target.victim]
    peers = target.chance.choice([others, others, others[:1], others[1:]])
    way = target.chance.choice(list(PARTITIONS))
    with partitioned(target.hosts, [target.victim], peers, way):
        is_complete = peers == others and not way.startswith("losing")
        yield Injected(f"is {way} {', '.join(peers)}", is_survivable=is_complete)


def pause(target: Target) -> Iterator[Injected]:
    """Stop the agent alone: the node counts as down, while its volume engines go on."""
    agent = target.hosts.pids(target.victim)["agent"]
    assert agent is not None
    send_signal(agent, signal.SIGSTOP)
    yield Injected("pauses its agent", is_survivable=False)
    send_signal(agent, signal.SIGCONT)


def kill(target: Target) -> Iterator[Injected]:
    engines = engines_below(target.hosts.plan.host(target.victim).directory)
    if engines and target.chance.random() < 0.5:
        send_signal(target.chance.choice(engines), signal.SIGKILL)
        yield Injected("loses a volume engine", is_survivable=True)
    else:
        target.hosts.sandbox("kill", target.victim, "agent")
        yield Injected("loses its agent", is_survivable=True)


VOLUME_FAULTS: dict[str, Callable[[Target], Iterator[Injected]]] = {
    fault.__name__.replace("_", "-"): fault
    for fault in (power_cut, power_cut_both, reboot, unplug, partition, pause, kill)
}
