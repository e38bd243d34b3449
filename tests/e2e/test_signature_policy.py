"""Hosts that enforce an image signature policy, through the Docker CLI."""

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.integration.images.signing import ACCEPT, write_policy
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

RULE = {"docker": {"docker.io/library/made": ACCEPT}}
BUSYBOX = {"docker.io/library/busybox": ACCEPT}


@pytest.fixture(scope="module")
def policy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("policy") / "policy.json"
    write_policy(file, **BUSYBOX)
    return file


@pytest.fixture(scope="module")
def strict(images: None, policy: Path) -> Iterator[Cluster]:
    """A manager and a worker that accept only busybox."""
    shoal = Path(sys.executable).with_name("shoal")
    program = policy.with_name("shoal")
    program.write_text(f'#!/bin/sh\nexec {shoal} "$@" --signature-policy {policy}\n')
    program.chmod(0o755)
    found = Cluster(f"p{os.getpid() % 100000}")
    with pytest.MonkeyPatch.context() as then:
        then.setenv("SHOAL_SANDBOX_PROGRAM", str(program))
        then.setenv("DOCKER_BUILDKIT", "0")
        try:
            found.up(1, 1)
            found.load("busybox-latest")
            yield found
        finally:
            found.sandbox("down")


def test_locally_built_image_needs_a_policy_rule_on_every_node(
    strict: Cluster, policy: Path, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox\nRUN echo hello >/text\nCMD sleep 1000\n"
    )
    strict.docker("m1", "build", "-q", "-t", "made", str(tmp_path))
    assert strict.docker("m1", "run", "--rm", "busybox", "echo", "x") == "x"
    refused = strict.docker("m1", "run", "--rm", "made", "cat", "/text", check=False)
    assert f"made:latest is refused by the rule 'default' of {policy}" in refused
    assert json.dumps(RULE)[1:-1] in refused

    strict.docker("m1", "service", "create", "-d", "--name", "made", "--mode", "global", "made")
    rows = eventually(
        lambda: strict.docker(
            "m1", "service", "ps", "made", "--no-trunc", "--format", "{{.Node}} {{.Error}}"
        ),
        lambda rows: all(f'{node} "image made:latest' in rows for node in ("m1", "w1")),
    )
    assert json.dumps(RULE)[1:-1] in rows.replace('\\"', '"')
    write_policy(policy, **BUSYBOX, **RULE["docker"])
    strict.await_running("m1", "made", 2)
    assert strict.docker("m1", "run", "--rm", "made", "cat", "/text") == "hello"


def test_rejected_image_cannot_be_pulled_or_used_as_a_base(
    strict: Cluster, policy: Path, tmp_path: Path
) -> None:
    strict.docker("m1", "tag", "busybox", "other")
    (tmp_path / "Dockerfile").write_text("FROM other\n")
    refused = strict.docker("m1", "build", str(tmp_path), check=False)
    assert "image other:latest is refused by the rule 'default'" in refused
    refused = strict.docker("m1", "pull", "other", check=False)
    assert "image other:latest is refused by the rule 'default'" in refused


@pytest.mark.slow
def test_untagged_bake_target_is_allowed_like_a_build_stage(
    strict: Cluster, tmp_path: Path
) -> None:
    client = BuildKitClient(strict, "m1", tmp_path)
    (tmp_path / "Dockerfile").write_text("FROM busybox\nENV a=${a}x\n")
    targets = {
        "base": {},
        "default": {"contexts": {"busybox": "target:base"}, "tags": ["baked"]},
    }
    (tmp_path / "docker-bake.json").write_text(json.dumps({"target": targets}))
    client.buildx("bake", cwd=tmp_path)
    assert "a=xx" in strict.docker("m1", "inspect", "baked")
    refused = client.build(tmp_path, "", "--build-context=busybox=docker-image://baked")
    assert "image baked:latest is refused" in refused.stderr
