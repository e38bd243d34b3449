"""Tests for builds over the BuildKit protocol, with buildx."""

import json
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

DOCKERFILE = """
FROM busybox AS first
ARG greeting=unsaid
RUN echo $greeting > /said; echo to stderr >&2
FROM busybox
COPY --from=first /said .
COPY . /context/
CMD cat said; find context -type f | sort; stat -c %a context/run; readlink context/link
"""


def test_build_produces_image_and_progress_output(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    (tmp_path / ".dockerignore").write_text(
        "# no rubbish\n*.tmp\n/.env\n./deep/\n! /deep/empty\n.git\n"
    )
    # In a Git repository, buildx also sends the remote, the commit and the context's path.
    git = ("git", "-C", str(tmp_path), "-c", "user.name=test", "-c", "user.email=test@test")
    for words in ("init", "remote add origin https://git.test/kit", "commit --allow-empty -m1"):
        assert client.run(*git, *words.split()).returncode == 0
    (tmp_path / ".env").write_text("secret")
    (tmp_path / "rubbish.tmp").write_text("1")
    (tmp_path / "größe").write_text("x" * 3_000_000)
    (tmp_path / "deep").mkdir()
    (tmp_path / "deep" / "empty").touch()
    (tmp_path / "run").write_text("2")
    (tmp_path / "run").chmod(0o750)
    (tmp_path / "link").symlink_to("run")
    done = client.run("docker", "build", "-tkit:1", "--build-arg=greeting=hi", tmp_path)
    assert done.returncode == 0, done.stderr
    assert "RUN echo $greeting > /said" in done.stderr
    assert "to stderr" in done.stderr
    assert host.docker("m1", "run", "--rm", "kit:1").splitlines() == [
        "hi",
        *("context/.dockerignore", "context/Dockerfile", "context/deep/empty"),
        *("context/größe", "context/run", "750", "run"),
    ]
    again = client.run("docker", "build", "-tkit:1", "--build-arg=greeting=hi", tmp_path)
    assert again.stderr.count("CACHED") >= 3


def test_failed_build_reports_error_and_keeps_old_tag(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    """The tag stays on the old image; the client sees which step failed and why."""
    (tmp_path / "Dockerfile").write_text("FROM busybox\nCMD echo old\n")
    assert client.build(tmp_path, "kit:old").returncode == 0
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN echo last words; exit 7\n")
    done = client.build(tmp_path, "kit:old")
    assert done.returncode != 0
    assert "last words" in done.stderr
    assert "did not complete successfully: exit code: 7" in done.stderr
    assert host.docker("m1", "run", "--rm", "kit:old") == "old"


def test_unsupported_features_are_rejected_by_name(
    client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\n")
    for flag, said in (
        ("--call=outline", "--call=outline is not supported"),
        ("--sbom=true", "Attestations are not supported"),
        ("--build-arg=BUILDKIT_SYNTAX=my/language", "syntax my/language is not supported"),
        ("--cache-to=type=s3", "--cache-to type=s3 is not supported"),
    ):
        assert said in client.build(tmp_path, "kit:2", flag).stderr
    (tmp_path / "Dockerfile.rego").write_text('package docker\ndecision := {"allow": false}\n')
    done = client.build(tmp_path, "kit:2")
    assert done.returncode != 0
    assert "source policies" in done.stderr


def test_check_flag_lints_without_building(client: BuildKitClient, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox as a\nRUN exit 3\n")
    done = client.build(tmp_path, "", "--check")
    assert done.returncode == 1
    assert "WARNING: FromAsCasing" in done.stdout
    assert "1 | >>> FROM busybox as a" in done.stdout
    skip = "--build-arg=BUILDKIT_DOCKERFILE_CHECK=skip=all"
    assert "no warnings found" in client.buildx("build", "--check", skip, str(tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize("program", ["bake", "compose"])
def test_services_share_directory_and_build_on_each_other(
    host: Cluster, client: BuildKitClient, tmp_path: Path, program: str
) -> None:
    (tmp_path / "text").write_text(program)
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox AS one\nCOPY text /1\nFROM busybox AS two\nCOPY text /2\n"
    )
    other = {"additional_contexts": {"busybox": "service:one"}}
    services = {
        "one": {"image": "kit:one", "build": {"context": ".", "target": "one"}},
        "two": {"image": "kit:two", "build": {"context": ".", **other}},
    }
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
    if program == "bake":
        printed = client.run(tool("docker-compose"), "build", "--print", cwd=tmp_path)
        # the file that Compose 5 passes to buildx
        (tmp_path / "bake.json").write_text(printed.stdout)
        client.buildx("bake", "--file=bake.json", cwd=tmp_path)
    else:
        client.compose_build(tmp_path / "compose.yaml")
    assert host.docker("m1", "run", "--rm", "kit:two", "cat", "/1", "/2") == program * 2


def test_builder_reports_status_and_platform(host: Cluster, client: BuildKitClient) -> None:
    platform = host.docker("m1", "version", "-f", "{{.Server.Os}}/{{.Server.Arch}}")
    for command in ("ls", "inspect"):
        said = client.buildx(command)
        assert "running" in said
        assert platform in said
