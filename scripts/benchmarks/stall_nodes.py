"""A part of `stalls`: many workers that join and open real sessions but run no containers.

They run in one process, `python -m scripts.benchmarks.stall_nodes ADDRESS TOKEN`, and advertise
unused IP addresses of the sandbox's network.
"""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

from agent.cluster.session.manager_session import Description, Session
from agent.cluster.session.stream import connect_to_manager
from scripts.benchmarks.load.simulated_agents import SimulatedWorker
from scripts.benchmarks.load.stall_client import V1, Client, variables_of
from scripts.benchmarks.tools.host import ROOT, wait_until
from shoal.common.cluster.join_client import Joined, JoiningHost, join
from shoal.common.pki.certificates import new_key_pem
from shoal.common.pki.identity import Identity
from shoal.model.errors import ResourceExhausted, Unavailable

_NODES = 100


async def _run_worker(manager: str, host: JoiningHost, identity: Identity) -> None:
    worker = SimulatedWorker(host)
    while True:
        try:
            async with connect_to_manager(manager, identity, 30) as stream:
                await Session(
                    stream,
                    worker,
                    worker.reports,
                    lambda: Description(worker.report),
                    lambda _: None,
                    30,
                ).run()
        except Unavailable:
            await asyncio.sleep(1)


async def _join(manager: str, token: str, host: JoiningHost) -> Joined:
    key = new_key_pem()
    while True:
        try:
            return await join(manager, token, host, key)
        except ResourceExhausted, Unavailable:
            await asyncio.sleep(1)


async def _run_workers(address: str, token: str) -> None:
    manager, network = f"{address}:2377", address.rpartition(".")[0]
    async with asyncio.TaskGroup() as group:
        for number in range(_NODES):
            host = JoiningHost(hostname=f"w{number}", address=f"{network}.{150 + number}")
            joined = await _join(manager, token, host)
            group.create_task(_run_worker(manager, host, joined.identity))


def nodes(client: Client) -> Iterator[str]:
    host = client.host
    token = host.ask("GET", "/swarm")["JoinTokens"]["Worker"]
    client.run("docker swarm update --dispatcher-heartbeat 15s")  # they share one core
    client.idle_share = 0.2  # heartbeats

    def ready() -> int:
        return sum(node["Status"]["State"] == "ready" for node in host.ask("GET", "/nodes"))

    command = [sys.executable, "-m", __name__, host.address, token]
    with subprocess.Popen(command, cwd=ROOT) as workers:
        try:
            wait_until(lambda: ready() > _NODES, "all workers", 600)
            yield f"{_NODES} workers join"
            yield from _use_workers(client)
        finally:
            workers.kill()
    client.run("docker swarm update --dispatcher-heartbeat 1s")
    wait_until(lambda: ready() == 1, "no workers")
    yield "all of them die"


def _use_workers(client: Client) -> Iterator[str]:
    create = (
        "service create -d --no-resolve-image --constraint node.role==worker --network wide"
    )
    (client.work / "wide.env").write_text("\n".join(variables_of(20_000)))
    on_one = "--constraint node.hostname==w2 --replicas 10"
    for line in (
        "network create -d overlay --subnet 10.200.0.0/16 wide",
        f"{create} --name everywhere --mode global -p 8099:80 demo/sleep:1",
        f"{create} --name spread --replicas 1000 demo/sleep:1",
        "service update -d --force --update-parallelism 0 spread",
        "node update --availability drain w0",
        f"{create} --name heavy {on_one} --env-file wide.env demo/sleep:1",
    ):
        client.run(f"docker {line}")
        yield f"docker {line.replace(create, 'service create')}"
    for path in ("/nodes", "/tasks", "/metrics", "/networks/wide?verbose=1"):
        yield client.get(path)
    for path in ("nodes/w1/forecast?event=loss", "audit", "charts", "inventory/images", "logs"):
        yield client.get(f"{V1}/{path}")
    with closing(client.host.open(f"{V1}/state")) as stream:
        stream.readline()
        yield "open the dashboard's stream"


if __name__ == "__main__":
    asyncio.run(_run_workers(*sys.argv[1:]))
