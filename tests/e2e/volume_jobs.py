"""Runs a manager's `NodeJobs` in the test's process, against the real agent of a sandbox.

That costs a fraction of `shoal app backup` and `restore`, which also list and verify backups.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import CompletedProcess

import msgspec

from manager.agents.connector import AgentConnection
from manager.backup.storage.repositories import open_repositories
from manager.backup.storage.repository import Repository
from manager.backup.volumes.node_jobs import NodeJobs, StagedRestore
from manager.cluster_objects.secrets_and_configs import secret_seal_name
from manager.store.encryption import Sealer
from shoal.common.aio.concurrent import first_error
from shoal.common.backup.restic import Snapshot
from shoal.common.clock import SystemClock
from shoal.model.backups.volume_jobs import BackedUp
from shoal.model.cluster_backups import Credentials, Destination
from shoal.model.ids import NodeID, SecretID
from shoal.model.objects import Secret
from shoal.model.spec.service import ServiceSpec
from tests.builders import make_node, make_service, make_task, tables
from tests.e2e.cluster import Cluster
from tests.polling import eventually

HOST = "m1"
_NODE = NodeID("n1")


class Bench:
    """Services on one node, and one repository for the snapshots of all their volumes.

    Attributes:
        steps: what the restores have shown to their users.
    """

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.directory = directory
        self.steps: list[str] = []
        self._sealer = Sealer(bytes(32))
        self._secrets: list[Secret] = []
        self._services: list[str] = []

    def docker(self, *words: str, stdin: str = "") -> str:
        return self.cluster.docker(HOST, *words, stdin=stdin)

    def secret(self, name: str, value: str) -> None:
        made = SecretID(self.docker("secret", "create", name, "-", stdin=value))
        sealed = self._sealer.seal(value.encode(), secret_seal_name(made))
        self._secrets.append(Secret(id=made, name=name, sealed=sealed))

    def create(self, name: str, path: str, *words: str, replicas: int = 1) -> None:
        """Create a service with a volume of the same name at `path`."""
        self._services.append(name)
        self.docker(
            *("service", "create", "-d", "--no-resolve-image", f"--name={name}"),
            *(f"--constraint=node.hostname=={HOST}", f"--mount=source={name},target={path}"),
            *(f"--replicas={replicas}", "--restart-condition=none", *words),
        )
        self._wait_for(name, replicas)

    def scale(self, name: str, replicas: int) -> None:
        self.docker("service", "scale", "-d", f"{name}={replicas}")
        self._wait_for(name, replicas)

    def _wait_for(self, name: str, replicas: int) -> None:
        def count() -> int:
            states = self.docker("service", "ps", "--format={{.CurrentState}}", name)
            has_failed = states.startswith(("Failed", "Rejected"))
            assert not has_failed, self.cluster.run(HOST, "service", "logs", name)
            return len(self.containers(name))

        eventually(count, lambda found: found == replicas, 180)

    def containers(self, service: str) -> list[str]:
        label = f"label=com.docker.swarm.service.name={service}"
        return self.docker("ps", "-q", "--filter", label).split()

    def inside(self, service: str, script: str) -> str:
        """Run a script in a service's container, again while its server is starting."""

        def attempt() -> CompletedProcess[str]:
            found = self.containers(service)
            assert found, self.cluster.run(HOST, "service", "logs", "--tail=20", service)
            return self.cluster.run(HOST, "exec", *found, "sh", "-ec", script)

        return eventually(attempt, lambda done: not done.returncode, 180, 0.5).stdout.strip()

    def leftovers(self) -> list[str]:
        """Return what jobs have on the node: containers, staged files and secrets."""
        run = self.cluster.run_directory(HOST)
        staged = run.with_name("state").glob("volumes/.staging/*")
        containers = self.docker("ps", "-aq", "--filter=label=shoal.backup.loading").split()
        return [*containers, *map(str, (*staged, *run.glob("restore-*")))]

    def clean_up(self) -> None:
        services, self._services = self._services, []
        secrets, self._secrets = self._secrets, []
        for name in services:
            self.docker("service", "rm", name)
        for name in services:
            eventually(
                lambda name=name: self.cluster.run(HOST, "volume", "rm", "-f", name),
                lambda done: not done.returncode,
                180,
            )
        for secret in secrets:
            self.docker("secret", "rm", secret.id)

    async def connect(self, node: NodeID) -> AgentConnection:
        socket = self.cluster.hosts[HOST]["docker_host"].removeprefix("unix://")
        return AgentConnection(*await asyncio.open_unix_connection(socket))

    def _jobs(self) -> NodeJobs:
        found = [make_node(_NODE), *self._secrets]
        for name in self._services:
            shown = self.cluster.call(HOST, f"/services/{name}")
            service = make_service(shown["ID"], msgspec.convert(shown["Spec"], ServiceSpec))
            tasks = self.docker("service", "ps", "-q", "--no-trunc", name).split()
            found += (service, *(make_task(task, service, node=_NODE) for task in tasks))
        return NodeJobs(tables(*found), self, self._sealer)

    @asynccontextmanager
    async def repository(self) -> AsyncIterator[Repository]:
        destination = Destination(location=str(self.directory / "store"))
        credentials = Credentials(passphrase="a passphrase for tests")
        with first_error():
            async with open_repositories(
                destination, credentials, self.directory / "manager", SystemClock()
            ) as repositories:
                yield await repositories.open_or_create("all")

    async def back_up(self, volume: str) -> BackedUp:
        async with self.repository() as repository:
            return await self._jobs().back_up(_NODE, volume, repository, {})

    @asynccontextmanager
    async def staged(self, saved: BackedUp, volume: str) -> AsyncIterator[StagedRestore]:
        tags, now = saved.content.tags(), SystemClock().now()
        snapshot = Snapshot(id=saved.snapshot, time=now, tags=tags, size=saved.size)
        async with (
            self.repository() as repository,
            self._jobs().stage_restore(
                _NODE,
                volume,
                repository,
                snapshot,
                labels=saved.content.labels,
                show=self._show,
            ) as staged,
        ):
            yield staged

    async def _show(self, step: str) -> None:
        self.steps.append(step)

    async def restore(self, saved: BackedUp, service: str) -> tuple[str, ...]:
        """Restore into a service's volume, and start the service; return the warnings."""
        async with self.staged(saved, service) as staged:
            self.scale(service, 0)
            await staged.swap()
        self.scale(service, 1)
        return staged.warnings
