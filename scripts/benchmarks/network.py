"""Compare the cluster network with bare links between the same namespaces, in turn.

The server and client tasks are on different hosts, on one overlay network. The benchmark
measures the server's virtual IP, its task's IP address, a bare VXLAN with the same structure,
and a bare veth pair. Ratios are medians relative to the bare VXLAN. An encrypted network is
reported separately, because it has no baseline.
"""

from statistics import median
from typing import Any

from scripts.benchmarks.tools.host import Host, sandbox, wait_until
from scripts.benchmarks.tools.network_paths import BareLinks, Sample, answers, measure, servers

IMAGE = "demo/sleep:1"
NETWORK, ENCRYPTED = "bench", "bench-encrypted"


def network(rounds: int, seconds: float) -> dict[str, Any]:
    """Return throughput and latency; `ratio` is the throughput through the virtual IP."""
    with sandbox(1, 1) as (near, far):
        near.ask("POST", "/networks/create", {"Name": NETWORK, "Driver": "overlay"})
        sealed = {"Name": ENCRYPTED, "Driver": "overlay", "Options": {"encrypted": ""}}
        near.ask("POST", "/networks/create", sealed)
        _service(near, "client", "node.role==manager")
        _service(near, "server", "node.role==worker")
        for name in ("client", "server"):
            wait_until(lambda name=name: near.running(name) == 1, f"{name} runs")  # type: ignore[misc]
        client, server = _pid(near), _pid(far)
        bare = BareLinks((near.netns, near.address, client), (far.netns, far.address, server))
        try:
            targets = {"vip": _vip(near), "across": _address(far, NETWORK)}
            targets["encrypted"] = secret = _address(far, ENCRYPTED)
            wait_until(lambda: answers(client, secret), "the tunnel carries packets")
            targets |= {"vxlan": bare.vxlan(), "veth": bare.veth()}
            with servers(server):
                taken = _rounds(client, targets, rounds, seconds)
        finally:
            bare.remove()
    return _summary(taken, rounds)


def _service(manager: Host, name: str, constraint: str) -> None:
    template = {
        "ContainerSpec": {"Image": IMAGE},
        "Placement": {"Constraints": [constraint]},
        "Networks": [{"Target": NETWORK}, {"Target": ENCRYPTED}],
    }
    manager.create(name, 1, IMAGE, TaskTemplate=template)


def _pid(host: Host) -> int:
    return int(_container(host)["State"]["Pid"])


def _container(host: Host) -> dict[str, Any]:
    first = host.ask("GET", "/containers/json")[0]["Id"]
    found: dict[str, Any] = host.ask("GET", f"/containers/{first}/json")
    return found


def _address(host: Host, network: str) -> str:
    return str(_container(host)["NetworkSettings"]["Networks"][network]["IPAddress"])


def _vip(manager: Host) -> str:
    wanted = manager.ask("GET", f"/networks/{NETWORK}")["Id"]
    endpoint = manager.ask("GET", "/services/server")["Endpoint"]
    return next(
        str(vip["Addr"]).partition("/")[0]
        for vip in endpoint["VirtualIPs"]
        if vip["NetworkID"] == wanted
    )


def _rounds(
    client: int, targets: dict[str, str], rounds: int, seconds: float
) -> dict[str, list[Sample]]:
    taken: dict[str, list[Sample]] = {name: [] for name in targets}
    for number in range(rounds):
        names = list(targets)
        for name in names[number % len(names) :] + names[: number % len(names)]:
            taken[name].append(measure(client, targets[name], seconds))
    return taken


def _summary(taken: dict[str, list[Sample]], rounds: int) -> dict[str, Any]:
    middle = {
        name: Sample(
            median(sample.gbit_s for sample in samples),
            median(sample.p50_us for sample in samples),
            median(sample.p99_us for sample in samples),
        )
        for name, samples in taken.items()
    }
    floor = middle["vxlan"]
    paths = {
        name: {
            "gbit_s": round(sample.gbit_s, 2),
            "p50_us": round(sample.p50_us, 1),
            "p99_us": round(sample.p99_us, 1),
            "ratio": round(sample.gbit_s / floor.gbit_s, 3),
            "p99_ratio": round(sample.p99_us / floor.p99_us, 2),
        }
        for name, sample in middle.items()
    }
    apart = paths.pop("encrypted")
    return {
        "rounds": rounds,
        "ratio": paths["vip"]["ratio"],
        "p99_ratio": paths["vip"]["p99_ratio"],
        "paths": paths,
        "encrypted": apart,
    }
