"""Debian's registry on the loopback interface of a sandbox host."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.cluster import Cluster
from tests.polling import eventually

LOGIN = ("tester", "secret")
_USERS = "tester:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"
_CONFIG = """
version: 0.1
storage: {{filesystem: {{rootdirectory: {root}/data}}}}
http: {{addr: {address}}}
"""
_AUTH = "auth: {{htpasswd: {{realm: test, path: {root}/users}}}}"


@contextmanager
def registry_on(
    cluster: Cluster, host: str, directory: Path, *, port: int = 5000, needs_login: bool = False
) -> Iterator[str]:
    """Run a registry, and yield its address as the host sees it."""
    config, address = directory / "config.yml", f"127.0.0.1:{port}"
    text = _CONFIG + _AUTH * needs_login
    config.write_text(text.format(root=directory, address=address))
    (directory / "users").write_text(_USERS)
    enter = ("ip", "netns", "exec", cluster.hosts[host]["netns"])
    with (directory / "access.log").open("a") as log:
        server = subprocess.Popen(
            [*enter, "docker-registry", "serve", str(config)],
            stdout=log,
            stderr=subprocess.DEVNULL,
        )
    look = [*enter, "curl", "-s", f"http://{address}/v2/"]
    try:
        eventually(
            lambda: subprocess.run(look, capture_output=True, check=False),
            lambda done: done.returncode == 0,
            pause=0.05,
        )
        yield address
    finally:
        server.kill()
        server.wait()
