"""A sandbox with a WireGuard mesh, for tests and benchmarks."""

import asyncio
import itertools
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, contextmanager
from functools import partial
from pathlib import Path
from typing import override

from shoal.cli.client.api import Client
from shoal.cli.cluster.forming import join_cluster, prepare_host
from shoal.cli.sandbox import mesh_cluster
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.api.routes import shoal_routes
from tests.e2e.cluster import Cluster, build_images
from tests.polling import eventually

_sandboxes = itertools.count()


class MeshCluster(Cluster):
    """Hosts of a sandbox with `--mesh`. The test machine cannot reach those behind NAT."""

    def form(self, options: Mapping[str, MeshHostOptions] | None = None) -> None:
        """Form the cluster of a sandbox that was started with `--bare`."""
        mesh_cluster.form(self.plan.hosts, lambda _: None, options)

    def join(self, host: str, manager: str = "m1", role: str = "") -> None:
        """Add a host that is in no cluster, as `shoal node add` does."""
        ours, theirs = self.plan.host(host), self.plan.host(manager)

        async def join() -> None:
            async with (
                aclosing(Client(host, str(ours.socket))) as client,
                aclosing(Client(manager, str(theirs.socket))) as cluster,
            ):
                candidate = await prepare_host(client, mesh_cluster.default_options(ours))
                await join_cluster(
                    cluster, client, candidate, role or ours.role, handshake_seconds=60
                )

        asyncio.run(join())

    def run_shoal(self, host: str, *words: str) -> subprocess.CompletedProcess[str]:
        """Run `shoal` on the test machine against a host."""
        return subprocess.run(
            [*self.shoal, *words],
            env={**os.environ, "DOCKER_HOST": self.hosts[host]["docker_host"]},
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )

    def on(self, host: str, *command: str | Path) -> subprocess.CompletedProcess[str]:
        """Run a program in a host's network namespace."""
        inside = ["nsenter", f"--net=/run/netns/{self.hosts[host]['netns']}", *command]
        return subprocess.run(inside, capture_output=True, text=True, timeout=120, check=False)

    @override
    def get(self, host: str, port: int) -> str:
        """Fetch a host's published port; from its router if it is behind NAT."""
        ours = self.plan.host(host)
        if not ours.is_behind_nat:
            return super().get(host, port)
        fetch = ("curl", "-s", "-m", "5", "--noproxy", "*", f"http://{ours.address}:{port}/")
        return self.on(host, "nsenter", f"--net=/run/netns/{ours.router_netns}", *fetch).stdout

    def device(self, host: str) -> str:
        return f"{self.plan.host(host).instance}-mesh"

    def mesh_address(self, host: str) -> str:
        status = eventually(lambda: self.call(host, shoal_routes.MESH_HOST_STATUS.path()), bool)
        return str(status["Membership"]["Address"])

    def public_key(self, host: str) -> str:
        return self.on(host, "wg", "show", self.device(host), "public-key").stdout.strip()

    def peer_keys(self, host: str) -> set[str]:
        """Return the public keys that the host's WireGuard device accepts."""
        shown = self.on(host, "wg", "show", self.device(host), "peers")
        assert shown.returncode == 0, shown.stderr
        return set(shown.stdout.split())

    def paths_of(self, host: str) -> dict[str, str]:
        """Return `direct`, `via HOST` or `none` for each peer of a host."""
        status = self.call(host, shoal_routes.MESH_HOST_STATUS.path())
        if status is None:
            return {}
        names = {p["Address"]: p["Name"] for p in status["Membership"]["Topology"]["Peers"]}
        return {
            names.get(path["Peer"], path["Peer"]): (
                f"via {names.get(path['Relay'])}" if path["Kind"] == "relayed" else path["Kind"]
            )
            for path in status["Paths"]
        }

    def await_relays(self) -> None:
        """Wait until every host knows that each reachable host has direct paths to all."""
        wanted = {host.name for host in self.plan.hosts if not host.is_behind_nat}
        for host in self.hosts:
            eventually(partial(self._relays_known_to, host), wanted.__le__, 120)

    def _relays_known_to(self, host: str) -> set[str]:
        status = self.call(host, shoal_routes.MESH_HOST_STATUS.path())
        peers = status["Membership"]["Topology"]["Peers"] if status else []
        return {peer["Name"] for peer in peers if len(peer["DirectPeers"]) == len(peers) - 1}

    def pings(self, host: str, address: str) -> bool:
        return self.on(host, "busybox", "ping", "-c", "1", "-W", "2", address).returncode == 0

    def await_paths(self, seconds: float = 120) -> dict[tuple[str, str], str]:
        """Wait until every host has a path to every other one; return the paths by pair."""

        def look() -> dict[tuple[str, str], str]:
            paths = {host: self.paths_of(host) for host in self.hosts}
            pairs = itertools.permutations(self.hosts, 2)
            return {(host, peer): paths[host].get(peer, "none") for host, peer in pairs}

        return eventually(look, lambda paths: "none" not in paths.values(), seconds)

    def await_ready(self, manager: str = "m1", without: Sequence[str] = ()) -> None:
        """Wait until the cluster consists of all hosts but `without`, and all are ready."""
        listing = ("node", "ls", "--format", "{{.Hostname}} {{.Status}}")
        wanted = sorted(f"{host} Ready" for host in self.hosts if host not in without)
        eventually(
            lambda: self.run(manager, *listing),
            lambda done: sorted(done.stdout.splitlines()) == wanted,
            120,
        )

    def on_all(self, verb: str, hosts: Sequence[str] = ()) -> None:
        """Run `shoal sandbox VERB HOST` for these hosts at once, by default for all."""
        with ThreadPoolExecutor(len(self.hosts)) as pool:
            list(pool.map(lambda host: self.sandbox(verb, host), hosts or self.hosts))


def mesh_flags(behind_nat: Sequence[str]) -> list[str]:
    return ["--mesh", *(f"--behind-nat={host}" for host in behind_nat)]


@contextmanager
def running_mesh(
    managers: int, workers: int, behind_nat: Sequence[str] = (), *, bare: bool = False
) -> Iterator[MeshCluster]:
    """Start a sandbox whose hosts have busybox and demo/web:1; `bare` forms no cluster."""
    build_images()
    cluster = MeshCluster(f"w{os.getpid() % 100000}x{next(_sandboxes)}")
    try:
        cluster.up(managers, workers, *mesh_flags(behind_nat), *(["--bare"] if bare else []))
        for image in ("busybox-latest", "demo-web-1"):
            cluster.load(image)
        yield cluster
    finally:
        cluster.sandbox("down")
