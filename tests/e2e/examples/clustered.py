"""What clustered software goes through: an update, a drain, and the loss of nodes.

The client runs in the app, because members tell their clients names that resolve only there.
"""

import itertools
import json
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from tests.e2e.cluster import container_of
from tests.e2e.examples.clustered_images import CLIENTS
from tests.e2e.examples.example import PATIENCE, Example
from tests.polling import eventually

LONGEST_PAUSE = 45
"""Seconds without an acknowledged write: timeouts and an election, on a busy machine."""


class Output:
    """The lines of a running `docker` command, with the times at which they came."""

    def __init__(self, example: Example, node: str, *words: str) -> None:
        docker = ("docker", "-H", example.cluster.hosts[node]["docker_host"])
        self.lines: list[tuple[float, str]] = []
        self._process = subprocess.Popen(
            [*docker, *words], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        for line in self._process.stdout:
            self.lines.append((time.monotonic(), line.strip()))

    def close(self) -> None:
        with self._process:
            self._process.terminate()
            self._reader.join()


class Writer(Output):
    @property
    def acknowledged(self) -> dict[str, float]:
        return {line: at for at, line in list(self.lines) if not line.startswith("error")}

    @property
    def longest_pause(self) -> float:
        return max(b - a for a, b in itertools.pairwise(self.acknowledged.values()))

    def await_writes(self) -> None:
        """Wait for five more writes in a row."""
        old = len(self.lines)
        eventually(
            lambda: [line for _, line in self.lines[old:][-5:]],
            lambda last: len(last) == 5 and set(last) <= self.acknowledged.keys(),
            PATIENCE,
        )


class ClusteredScenario:
    """The steps, each with a client that keeps writing.

    Attributes:
        program: the first argument of `clustered_client.py`.
        members: the host names of those that store the values.
        acknowledged: the values that the program has promised to keep.
    """

    program: str
    members: Sequence[str]

    def __init__(self, example: Example) -> None:
        self.example = example
        self.acknowledged: set[str] = set()
        self._writers = itertools.count()

    @property
    def clusters(self) -> Sequence[Sequence[str]]:
        """The sets of members of which only one may be away. Writers contact the last set."""
        return [self.members]

    def client_keys(self) -> dict[str, object]:
        """Return the Compose keys that the client's service needs."""
        return {}

    def slot_of(self, member: str) -> str:
        return f"{member}.1"

    def deploy(self) -> None:
        client = {"image": CLIENTS.name, "deploy": {"mode": "global"}, **self.client_keys()}
        override = self.example.folder / "compose.override.yaml"
        override.write_text(json.dumps({"services": {"client": client}}))
        self.example.shoal("deploy")
        for members in self.clusters:
            services = {self.slot_of(member).partition(".")[0] for member in members}
            nodes = [node for service in services for node in self.example.nodes_of(service)]
            assert sorted(nodes) == self.example.nodes, members
        with self.writing("m1"):
            pass
        self.check()
        self.example.redeploy_unchanged()

    def update(self, name: str, old: str, new: str) -> None:
        """Edit a file and deploy. Each member must be healthy before the next one stops."""
        self.example.edit(name, old, new)
        with self._recording_events() as events, self.writing("m1") as writer:
            self.example.shoal("deploy")
        for members in self.clusters:
            slots = sorted(map(self.slot_of, members))
            ours = [(slot, action) for slot, action in events if slot in slots]
            turns = [slot for slot, _ in ours[::2]]
            assert sorted(turns) == slots, ours
            assert ours == list(itertools.product(turns, ("die", "health_status: healthy")))
        assert writer.longest_pause < LONGEST_PAUSE
        self.check()

    def drain(self, node: str) -> None:
        """Drain a node. Its members wait for it, and the others go on."""
        with self.writing(self._other_than(node)) as writer:
            self.example.shoal("node", "drain", "--yes", "--wait", node)
            eventually(
                lambda: self.example.cluster.docker(node, "ps", "--format", "{{.Names}}"),
                lambda names: f"{self.example.name}_" not in names,
                PATIENCE,
            )
            writer.await_writes()
            self.example.activate(node)
            self.example.await_replicas()
        assert writer.longest_pause < LONGEST_PAUSE
        self.check()

    def cut_power(self, node: str) -> None:
        with self.writing(self._other_than(node)) as writer:
            with self.example.power_cut(node):
                writer.await_writes()
                with self.writing(self._other_than(node)):
                    self.example.log("a new client can write too")
            self._await_healthy(node)
        self.check()

    def check(self) -> None:
        """Wait until the cluster is whole, and each member has all acknowledged values."""
        self.example.await_replicas()
        for member in self.members:
            eventually(lambda m=member: self._lacks(m), lambda lacks: not lacks, PATIENCE, 0.5)
        eventually(self.flaws, lambda flaws: not flaws, PATIENCE, 0.5)
        self.example.log(f"each member has the {len(self.acknowledged)} values")

    def flaws(self) -> list[str]:
        """Return what the program itself finds wrong with its cluster."""
        return []

    def promised(self, writer: Writer) -> set[str]:
        return set(writer.acknowledged)

    @contextmanager
    def writing(self, node: str) -> Iterator[Writer]:
        """Write from a node during the block. Writes must succeed before and after it."""
        arguments = ("write", f"writer{next(self._writers)}", *self.clusters[-1])
        writer = Writer(self.example, node, "exec", "-i", *self._client(node), *arguments)
        try:
            writer.await_writes()
            yield writer
            writer.await_writes()
        finally:
            writer.close()
            errors = {line for _, line in writer.lines} - writer.acknowledged.keys()
            self.example.log(f"{len(writer.acknowledged)} writes; {sorted(errors)}")
        self.example.log(f"the longest pause was {writer.longest_pause:.1f} s")
        self.acknowledged |= self.promised(writer)

    def execute(self, service: str, *words: str) -> subprocess.CompletedProcess[str]:
        node = self.example.node_of(service)
        return self.example.cluster.run(node, "exec", self._container(node, service), *words)

    def _lacks(self, member: str) -> str:
        done = self.example.cluster.run("m1", "exec", *self._client("m1"), "read", member)
        lost = sorted(self.acknowledged - set(done.stdout.split()))
        return f"{member} lacks {len(lost)}: {lost[:20]} {done.stderr}" if lost else ""

    def _client(self, node: str) -> tuple[str, ...]:
        return self._container(node, "client"), "client", self.program

    def _container(self, node: str, service: str) -> str:
        cluster, name = self.example.cluster, f"{self.example.name}_{service}"
        eventually(lambda: cluster.containers_on(node, name), bool, PATIENCE)
        return container_of(cluster, node, name)

    def _other_than(self, node: str) -> str:
        return next(other for other in reversed(self.example.nodes) if other != node)

    def _await_healthy(self, node: str) -> None:
        """Ask the node, because a manager that has just booted still has the old states."""
        ask = ("ps", "-q", "--filter=health=healthy")
        eventually(
            lambda: self.example.cluster.docker(node, *ask).split(),
            lambda healthy: len(healthy) >= len(self.clusters),
            2 * PATIENCE,
            0.5,
        )

    @contextmanager
    def _recording_events(self) -> Iterator[list[tuple[str, str]]]:
        """Yield a list that gets each stop and change of health, as slot and action."""
        form = "{{.TimeNano}} {{.Actor.Attributes.name}} {{.Action}}"
        ask = (
            "events",
            f"--format={form}",
            "--filter=event=die",
            "--filter=event=health_status",
        )
        events: list[tuple[str, str]] = []
        with ExitStack() as stack:
            outputs = [Output(self.example, node, *ask) for node in self.example.nodes]
            for output in outputs:
                stack.callback(output.close)
            yield events
        for line in sorted(line for output in outputs for _, line in output.lines):
            _, container, action = line.split(" ", 2)
            slot = container.removeprefix(f"{self.example.name}_").rpartition(".")[0]
            events.append((slot, action))
