"""From a folder with source code to a service on every host, without a registry."""

from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

DOCKERFILE = """# syntax=docker/dockerfile:1
FROM busybox AS tools
RUN --mount=type=cache,target=/cache <<EOF
  set -e
  date >> /cache/builds
  cp /cache/builds /builds
EOF

FROM busybox AS unused
RUN exit 1

FROM busybox
COPY --from=tools /builds /builds
RUN --mount=type=secret,id=password test "$(cat /run/secrets/password)" = open
COPY --chmod=755 <<EOF /start
#!/bin/sh
cat /page
exec sleep 1000
EOF
COPY page /page
CMD ["/start"]
"""
STACK = """
services:
  web:
    image: from/source:1
    build: {context: source, secrets: [password]}
    deploy: {mode: global, update_config: {parallelism: 0, monitor: 1s}}
secrets:
  password: {file: ./password}
"""


def test_built_image_runs_on_every_node(cluster: Cluster, tmp_path: Path) -> None:
    """After a change and a rebuild, every node runs the new image."""
    source = tmp_path / "source"
    source.mkdir()
    (source / "Dockerfile").write_text(DOCKERFILE)
    (tmp_path / "password").write_text("open")
    (tmp_path / "stack.yaml").write_text(STACK)
    client = BuildKitClient(cluster, "m2", tmp_path)
    for page in ("first", "second"):
        (source / "page").write_text(f"{page}\n")
        client.compose_build(tmp_path / "stack.yaml")
        cluster.docker(
            "m2", "stack", "deploy", "-d=false", "-c", str(tmp_path / "stack.yaml"), "source"
        )
        lines = cluster.docker("m1", "service", "logs", "--raw", "source_web").splitlines()
        assert lines.count(page) == 5
    cluster.docker("m2", "stack", "rm", "source")
