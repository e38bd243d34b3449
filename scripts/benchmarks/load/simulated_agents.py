"""Many agents in one process, with real certificates and sessions but no containers.

`python -m scripts.benchmarks.load.simulated_agents MANAGER TOKEN FIRST COUNT` runs in the
network namespace of a sandbox host that owns `SUBNET`. It joins that many nodes, each from its
own IP address. Then it reads lines: a number starts that many agents, and every line is
answered with the `Counts` as JSON.
"""

import asyncio
import ipaddress
import logging
import random
import resource
import subprocess
import sys
from collections import Counter
from typing import cast

import msgspec
import structlog

from agent.cluster.running_node import NodeLinks, RunningNode
from agent.cluster.session.manager_session import Description
from agent.cluster.session.status_report import Reports
from agent.cluster.session.stream import connect_to_manager
from agent.cluster.tasks.worker import Worker
from agent.loops import run_once
from shoal.common.clock import SystemClock
from shoal.common.cluster.join_client import (
    Contact,
    Joined,
    JoiningHost,
    contact_manager,
    request_certificate,
)
from shoal.common.cluster.join_token import JoinToken, parse_token
from shoal.common.pki.certificates import new_key_pem
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.assignment import Assignments, ManagerAddress, Stamp
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import NodeDescription, NodeReport, TaskStatus
from shoal.model.states import TaskState

SUBNET = ipaddress.IPv4Network("198.18.0.0/16")
"""Reserved for benchmarks (RFC 2544), and routed only inside the sandbox."""


class Counts(msgspec.Struct, frozen=True):
    """`connected`: agents that have applied their session's assignments, by manager."""

    connected: dict[str, int]
    attempts: int
    started_tasks: int
    running_tasks: int
    unacknowledged: int
    fewest_peers: int


class SimulatedWorker:
    """Stands in for `Worker`: reports each task as being in its desired state."""

    network_applied = True

    def __init__(self, host: JoiningHost) -> None:
        self.stamp = Stamp(incarnation=0, epoch=0, revision=0)
        self.assignments = Assignments()
        self.report = NodeReport(
            description=NodeDescription(hostname=host.hostname), addr=host.address
        )
        self.reports = Reports()
        self.states: dict[TaskID, TaskState] = {}
        self.started_tasks = 0

    async def run(self) -> None:
        await asyncio.Event().wait()

    async def apply(self, stamp: Stamp, assignments: Assignments) -> None:
        self.stamp, self.assignments = stamp, assignments
        for gone in self.states.keys() - assignments.tasks.keys():
            del self.states[gone]
            self.reports.forget(gone)
        for task in assignments.tasks.values():
            state = min(task.desired_state, TaskState.SHUTDOWN)
            if self.states.get(task.id) != state:
                self.states[task.id] = state
                self.started_tasks += state is TaskState.RUNNING
                now = SystemClock().now()
                self.reports.put(task.id, TaskStatus(state=state, timestamp=now))


class _Agent:
    """A real `RunningNode` around a simulated worker."""

    def __init__(self, host: JoiningHost, joined: Joined) -> None:
        self.worker = SimulatedWorker(host)
        self.attempts = 0
        self._applied_in_attempt = 0
        links = NodeLinks(
            connect=connect_to_manager,
            direct=self._count_attempt,
            own_manager="",
            describe=lambda: Description(self.worker.report),
            on_assignments=self._on_assignments,
            on_admission=lambda _: None,
            images=None,
            run_loop=run_once,
        )
        self.agent = RunningNode(
            CurrentIdentity(joined.identity),
            cast("Worker", self.worker),
            [ManagerAddress(node_id=NodeID(""), address=to) for to in joined.managers],
            links,
            random.Random(),  # noqa: S311 - jitter
        )

    def _count_attempt(self, address: str) -> str:
        self.attempts += 1
        return address

    def _on_assignments(self, _: Assignments) -> None:
        self._applied_in_attempt = self.attempts

    def manager(self) -> str:
        return self.agent.state().manager if self._applied_in_attempt == self.attempts else ""


async def _joined_agent(contact: Contact, token: JoinToken, number: int) -> _Agent:
    address = contact.manager.partition(":")[0]
    host = JoiningHost(hostname=f"sim{number}", address=str(SUBNET[number + 1]))
    route = ["ip", "route", "replace", address, "dev", "eth0", "src", host.address]
    await asyncio.to_thread(subprocess.run, route, check=True)
    key = new_key_pem()
    while True:
        try:
            joined = await request_certificate(contact.manager, contact.root, token, host, key)
        except Unavailable:
            await asyncio.sleep(1)
        else:
            return _Agent(host, joined)


def _counts(agents: list[_Agent]) -> Counts:
    workers = [agent.worker for agent in agents]
    return Counts(
        connected=Counter(filter(None, (agent.manager() for agent in agents))),
        attempts=sum(agent.attempts for agent in agents),
        started_tasks=sum(worker.started_tasks for worker in workers),
        running_tasks=sum([*w.states.values()].count(TaskState.RUNNING) for w in workers),
        unacknowledged=sum(not worker.reports.all_acknowledged for worker in workers),
        fewest_peers=min((len(w.assignments.mesh.peers) for w in workers), default=0),
    )


async def _serve(address: str, token: str, first: str, count: str) -> None:
    numbers = range(int(first), int(first) + int(count))
    parsed = parse_token(token)
    contact = await contact_manager(f"{address}:2377", parsed)
    waiting = [await _joined_agent(contact, parsed, number) for number in numbers]
    started: list[_Agent] = []
    async with asyncio.TaskGroup() as group:
        while line := await asyncio.to_thread(sys.stdin.readline):
            for _ in range(int(line)):
                started.append(waiting.pop())
                group.create_task(started[-1].agent.run())
            print(msgspec.json.encode(_counts(started)).decode(), flush=True)
        raise SystemExit("the benchmark has ended")


if __name__ == "__main__":
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    structlog.configure(
        wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
    )
    asyncio.run(_serve(*sys.argv[1:]))
