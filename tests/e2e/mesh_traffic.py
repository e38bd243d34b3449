"""Every kind of traffic between two hosts of a mesh, for tests and benchmarks."""

import itertools
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.e2e.host_registry import registry_on
from tests.e2e.mesh_cluster import MeshCluster
from tests.polling import eventually

_NETWORK = "traffic"
_FIRST_PORT = 18100
_SERVER = "mkdir /www; echo $TEXT | tee /www/index.html; exec httpd -f -h /www"
_TASKS = "--format={{.Node}} {{.CurrentState}} {{.Error}}"
_CREATE = ("service", "create", "-d", "--no-resolve-image", "--stop-signal=KILL")


class Traffic:
    """One web server on each host, `on-HOST`. Each method fails unless its traffic arrives.

    Everything that a host sends contains `text(host)`, which a capture can search for.
    """

    def __init__(self, cluster: MeshCluster) -> None:
        self.cluster = cluster
        self.secret = f"plain{secrets.token_hex(6)}"

    def text(self, host: str) -> str:
        return f"{self.secret}-of-{host}"

    def port(self, host: str) -> int:
        return _FIRST_PORT + list(self.cluster.hosts).index(host)

    def start(self) -> None:
        self.cluster.docker("m1", "network", "create", "-d", "overlay", _NETWORK)
        for host in self.cluster.hosts:
            self.cluster.docker(
                *("m1", *_CREATE, f"--name=on-{host}", f"--constraint=node.hostname=={host}"),
                *(f"--network={_NETWORK}", f"--publish={self.port(host)}:80"),
                *(f"--label=shoal.ingress.host={host}.test", f"--env=TEXT={self.text(host)}"),
                *("--restart-delay=1s", "busybox", "sh", "-c", _SERVER),
            )
        self.await_servers()

    def await_servers(self) -> None:
        for host in self.cluster.hosts:
            self._container(host)

    def remove(self) -> None:
        names = [f"on-{host}" for host in self.cluster.hosts]
        self.cluster.run("m1", "service", "rm", *names)
        for name in names:
            eventually(partial(self.cluster.containers_of, name), lambda left: not left)
        remove = partial(self.cluster.run, "m1", "network", "rm", _NETWORK)
        eventually(remove, lambda done: done.returncode == 0)

    def by_name(self, client: str, server: str) -> None:
        """Fetch a page by service name, from container to container."""
        fetch = f"timeout 10 wget -qO- http://on-{server}/"
        eventually(lambda: self._shell(client, fetch), self.text(server).__eq__)

    def by_published_port(self, client: str, server: str) -> None:
        """Fetch the server's page from a port of the client's host."""
        url = f"http://127.0.0.1:{self.port(server)}/"
        eventually(lambda: self._curl(client, url), self.text(server).__eq__)

    def by_https(self, client: str, server: str, ca: Path) -> None:
        """Fetch the server's page from the ingress port of the client's host."""
        words = ("--connect-to", "::127.0.0.1:", "--cacert", str(ca), f"https://{server}.test")
        eventually(lambda: self._curl(client, *words), self.text(server).__eq__, 120)

    def large_file(self, client: str, server: str, megabytes: int) -> float:
        """Download random bytes between two containers, in one attempt; return the seconds."""
        fill = f"head -c {megabytes}000000 /dev/urandom | tee /www/large | md5sum"
        digest = self._shell(server, fill)
        assert len(digest.split()[0]) == 32, digest
        fetch = f"timeout 55 wget -qO- http://on-{server}/large | md5sum"
        began = time.monotonic()
        assert self._shell(client, fetch) == digest, f"{client} from {server}"
        return time.monotonic() - began

    def logs_and_exec(self, manager: str, host: str) -> None:
        """Read the server's logs, and pipe its text through a command in its container."""
        container, text = self._container(host), self.text(host)
        for words in (("logs", container), ("service", "logs", "--raw", f"on-{host}")):
            read = partial(self.cluster.run, manager, *words)
            eventually(read, lambda done: text in done.stdout)
        assert self.cluster.docker(manager, "exec", "-i", container, "cat", stdin=text) == text

    def image(self, client: str, server: str) -> None:
        """Move a task from the server to the client, with an image that only the server has."""
        name, docker = f"from-{server}-to-{client}-{secrets.token_hex(3)}", self.cluster.docker
        image, place = self._new_image(server, name), "node.hostname=={}".format
        create = (*_CREATE, f"--name={name}", f"--constraint={place(server)}")
        docker("m1", *create, "--network=host", image, "sleep", "1000")
        try:
            self.cluster.await_running("m1", name, 1)
            move = (f"--constraint-rm={place(server)}", f"--constraint-add={place(client)}")
            docker("m1", "service", "update", "-d", "--no-resolve-image", *move, name)
            tasks = partial(docker, "m1", "service", "ps", "--no-trunc", _TASKS, name)
            eventually(tasks, lambda rows: f"{client} Running" in rows)
            running = self.cluster.containers_on(client, name)
            read = docker(client, "exec", *running, "head", "-n1", "/made")
            assert read == f"{name} {self.text(server)}"
        finally:
            docker("m1", "service", "rm", name)

    def _new_image(self, host: str, name: str) -> str:
        """Return `NAME@DIGEST`. It was pulled, so the leader makes no copies of it."""
        docker = partial(self.cluster.docker, host)
        fill = f"(echo {name} {self.text(host)}; head -c 200000 /dev/urandom) >/made"
        docker("run", f"--name={name}", "--network=none", "busybox", "sh", "-c", fill)
        with (
            TemporaryDirectory() as directory,
            registry_on(self.cluster, host, Path(directory)) as registry,
        ):
            tag = f"{registry}/{name}:1"
            docker("commit", name, tag)
            docker("push", "-q", tag)
            pinned = docker("image", "inspect", "-f", "{{index .RepoDigests 0}}", tag)
            docker("rm", name)
            docker("rmi", tag)
            docker("pull", "-q", pinned)
        return pinned

    def volume_move(self, *hosts: str) -> None:
        """Fill a volume on the first host, move it to each of the others, and read it there."""
        name, text = f"moved-{secrets.token_hex(3)}", self.text(hosts[0])
        run = ("run", "--rm", "--network=none", f"--volume={name}:/v", "busybox", "sh", "-c")
        self.cluster.docker(hosts[0], *run, f"echo {text} >/v/text")
        eventually(
            lambda: self.cluster.call("m1", f"/shoal/v1/volume/places?name={name}"), bool
        )
        for source, target in itertools.pairwise(hosts):
            move = ("volume", "move", name, "--node", source, "--to", target)
            done = self.cluster.run_shoal("m1", *move)
            assert done.returncode == 0, done.stdout + done.stderr
            assert self.cluster.docker(target, *run, "cat /v/text") == text
        self.cluster.docker(hosts[-1], "volume", "rm", name)

    @contextmanager
    def ingress(self, traefik: Path, ca: Path) -> Iterator[None]:
        """Run the ingress during the block, and write its CA's certificate to `ca`."""
        try:
            done = self.cluster.run_shoal("m1", "ingress", "on", "--traefik", str(traefik))
            assert done.returncode == 0, done.stdout + done.stderr
            root = eventually(lambda: self.cluster.call("m1", "/shoal/v1/ingress/ca"), bool)
            ca.write_text(root["Certificate"])
            yield
        finally:
            self.cluster.run_shoal("m1", "ingress", "off")
            running = partial(self.cluster.containers_of, "shoal-ingress")
            eventually(running, lambda left: not left)

    def _container(self, host: str) -> str:
        label = f"--filter=label=com.docker.swarm.service.name=on-{host}"
        listing = partial(self.cluster.docker, host, "ps", "-q", label)
        return eventually(listing, bool, 120).split()[0]

    def _shell(self, host: str, script: str) -> str:
        words = ("exec", self._container(host), "sh", "-c", script)
        return self.cluster.docker(host, *words, check=False).strip()

    def _curl(self, host: str, *words: str) -> str:
        done = self.cluster.on(host, "curl", "-sS", "-m", "10", "--noproxy", "*", *words)
        return (done.stdout + done.stderr).strip()


@contextmanager
def running_traffic(cluster: MeshCluster) -> Iterator[Traffic]:
    traffic = Traffic(cluster)
    try:
        traffic.start()
        yield traffic
    finally:
        traffic.remove()
