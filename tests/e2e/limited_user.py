"""A token of the app `kiosk`, beside an app whose names and contents all have a marker."""

import http.client
import json
import os
import ssl
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from shoal.model.access.token_format import parse_token
from tests.e2e.cluster import Cluster

MARKER = "mark7"
OWN, VICTIM = "kiosk", f"kiosk_{MARKER}"  # its names are also valid for objects of `kiosk`
CONTENT = f"{MARKER}content"  # no request has it
_COMPOSE = """
services:
  web:
    build: .
    command: [sh, -c, "echo {text}; echo {text} > /data/file; exec sleep 9999"]
    stop_grace_period: 0s
    environment: {{VALUE: {text}}}
    secrets: [key]
    configs: [settings]
    volumes: ["data:/data", "./files:/files:ro", "./seed:/seed"]
    deploy:
      placement: {{constraints: [node.hostname==m1]}}
      labels:
        traefik.http.routers.{name}.rule: Host(`{name}.test`)
        traefik.http.routers.{name}.middlewares: {name}-headers
        traefik.http.middlewares.{name}-headers.headers.customrequestheaders.key: {text}
        traefik.http.services.{name}-backend.loadbalancer.server.port: "80"
secrets: {{key: {{file: ./files/text}}}}
configs: {{settings: {{file: ./files/text}}}}
volumes: {{data: {{}}}}
"""
CACHED_STEP = "RUN --mount=type=cache,target=/cache cat /cache/*; cp /text /cache/"


def write_project(directory: Path, name: str, text: str) -> Path:
    for folder in ("files", "seed"):
        (directory / folder).mkdir(parents=True)
        (directory / folder / "text").write_text(text)
    (directory / "compose.yaml").write_text(_COMPOSE.format(name=name, text=text))
    (directory / "Dockerfile").write_text(f"FROM busybox\nCOPY files/text /\n{CACHED_STEP}\n")
    return directory


class Answer(NamedTuple):
    status: int
    text: str


class User:
    """A client of the user API port: the `shoal` command, or single requests."""

    def __init__(self, cluster: Cluster, token: str, home: Path) -> None:
        self.token, self._cluster, self.home = token, cluster, home
        parsed = parse_token(token)
        self._address = parsed.addresses[0], parsed.port
        (home / "user.pem").write_text(parsed.key + parsed.certificate)
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.load_verify_locations(cadata=parsed.ca)
        self._context.load_cert_chain(home / "user.pem")
        for name, pem in (("ca", parsed.ca), ("cert", parsed.certificate), ("key", parsed.key)):
            (home / f"{name}.pem").write_text(pem)

    def shoal(
        self, *words: str, cwd: Path | None = None, token: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run `shoal` as CI does: with the token, and a DOCKER_HOST that is not the cluster."""
        variables = {
            "SHOAL_TOKEN": self.token if token is None else token,
            "DOCKER_HOST": f"unix://{self.home}/other.sock",
        }
        return self._run([*self._cluster.shoal, *words], variables, cwd)

    def docker(self, *words: str, buildkit: bool = False) -> subprocess.CompletedProcess[str]:
        variables = {
            "DOCKER_HOST": "tcp://{}:{}".format(*self._address),
            "DOCKER_TLS_VERIFY": "1",
            "DOCKER_CERT_PATH": str(self.home),
            "DOCKER_BUILDKIT": str(int(buildkit)),
        }
        return self._run(["docker", *words], variables, None)

    def _run(
        self, command: list[str], variables: Mapping[str, str], cwd: Path | None
    ) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=cwd or self.home,
            env={"PATH": os.environ["PATH"], "HOME": str(self.home), **variables},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    def open(self, method: str, target: str, body: Any = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(
            *self._address, context=self._context, timeout=120
        )
        content = None if body is None else json.dumps(body)
        headers = {"Content-Type": "application/json", "Connection": "close"}
        connection.request(method, target, content, headers)
        return connection.getresponse()

    def send(self, method: str, target: str, body: Any = None) -> Answer:
        with self.open(method, target, body) as response:
            return Answer(response.status, response.read().decode(errors="replace"))


def objects_of(cluster: Cluster, app: str) -> dict[str, list[str]]:
    """Return the ways to name an app's objects, by kind. Each list begins with the best."""
    label = urlencode({"filters": json.dumps({"label": [f"com.docker.stack.namespace={app}"]})})
    service = cluster.call("m1", f"/services/{app}_web")
    filters = json.dumps({"service": [service["ID"]], "desired-state": ["running"]})
    task = cluster.call("m1", f"/tasks?filters={quote(filters)}")[0]
    container = cluster.call(
        "m1", f"/containers/{task['Status']['ContainerStatus']['ContainerID']}/json"
    )
    spec = service["Spec"]["TaskTemplate"]["ContainerSpec"]
    (network,), (secret,), (config,) = (
        cluster.call("m1", f"/{kind}?{label}") for kind in ("networks", "secrets", "configs")
    )
    uploads = [mount["Source"] for mount in spec["Mounts"] if mount["Type"] == "image"]
    image_id = container["Image"].removeprefix("sha256:")

    def ways(identity: str, name: str) -> list[str]:
        return [identity, name, identity[:8]]

    return {
        "app": [app],
        "service": ways(service["ID"], f"{app}_web"),
        "task": ways(task["ID"], container["Name"][1:]),
        "container": ways(container["Id"], container["Name"][1:]),
        "network": ways(network["Id"], network["Name"]),
        "secret": ways(secret["ID"], secret["Spec"]["Name"]),
        "config": ways(config["ID"], config["Spec"]["Name"]),
        "volume": [mount["Source"] for mount in spec["Mounts"] if mount["Type"] == "volume"],
        "image": [
            spec["Image"],
            spec["Image"].partition("@")[0],
            f"busybox@{spec['Image'].partition('@')[2]}",
            f"sha256:{image_id}",
            image_id[:8],
            *uploads,
        ],
    }
