"""Tests for `docker build` with the stock CLI on one host."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

DOCKERFILE = """
ARG tag=latest
FROM busybox:$tag AS first
ARG greeting=unsaid
RUN echo $greeting > /said; ip -o link | grep -c eth0 > /networks
FROM busybox
ENV NAME=world WHERE=/srv
WORKDIR $WHERE/inner
COPY --from=first /said /networks ./
COPY --chown=7:8 files/* .
ADD packed.tar.gz unpacked/
USER 7
SHELL ["/bin/sh", "-ec"]
CMD cat said networks one; stat -c '%u %g' one; cat unpacked/deep/two; echo $NAME; pwd
"""


@pytest.fixture(autouse=True)
def _classic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")


@pytest.fixture
def context(tmp_path: Path) -> Path:
    (tmp_path / "files").mkdir()
    (tmp_path / "files" / "one").write_text("1\n")
    (tmp_path / "deep").mkdir()
    (tmp_path / "deep" / "two").write_text("2\n")
    packed = ("tar", "-czf", tmp_path / "packed.tar.gz", "-C", tmp_path, "deep")
    subprocess.run(packed, check=True)
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    return tmp_path


def test_two_stage_image_is_built_and_cached(host: Cluster, context: Path) -> None:
    before = set(host.docker("m1", "images", "-aq").split())
    command = ("build", "--build-arg", "greeting=hi", "-t", "built:1", str(context))
    said = host.docker("m1", *command)
    assert "Step 1/13 : ARG tag=latest" in said
    assert "Successfully tagged built:1" in said
    seen = host.docker("m1", "run", "--rm", "built:1").split()
    assert seen == ["hi", "1", "1", "7", "8", "2", "world", "/srv/inner"]

    again = host.docker("m1", *command)
    assert again.count("Using cache") == 10
    assert again.splitlines()[-2:] == said.splitlines()[-2:]
    (context / "files" / "one").write_text("changed\n")
    assert "changed" in host.docker("m1", "run", "--rm", _built(host, context))

    host.docker("m1", "rmi", "built:1")
    host.docker("m1", "image", "prune", "-f")
    assert set(host.docker("m1", "images", "-aq").split()) <= before


def test_intermediate_images_are_not_counted_in_disk_usage(
    host: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN echo some > /text\nCMD true\n")
    before = host.call("m1", "/system/df")["LayersSize"]
    host.docker("m1", "build", "-t", "stepped:1", str(tmp_path))
    shown = set(host.docker("m1", "images", "-q", "--no-trunc").split())
    counted = host.docker("m1", "system", "df", "--format", "{{.Type}}={{.TotalCount}}")
    assert f"Images={len(shown)}" in counted.splitlines()
    usage = host.call("m1", "/system/df")
    [row] = [row for row in usage["Images"] if row["RepoTags"] == ["stepped:1"]]
    assert 5 < row["Size"] - row["SharedSize"] == usage["LayersSize"] - before < 10_000
    host.docker("m1", "rmi", "stepped:1")


def test_failed_step_and_parse_error_are_reported(host: Cluster, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN echo before; exit 4\n")
    failed = host.run("m1", "build", str(tmp_path))
    assert failed.returncode == 4
    assert "before" in failed.stdout
    assert "The command '/bin/sh -c echo before; exit 4' returned a non-zero code: 4" in (
        failed.stderr
    )
    [left] = host.docker("m1", "ps", "-aq").split()  # kept for debugging, as in Docker
    host.docker("m1", "rm", left)
    (tmp_path / "Dockerfile").write_text("FROM busybox\nFOO\n")
    refused = host.docker("m1", "build", str(tmp_path), check=False)
    assert "dockerfile parse error on line 2: unknown instruction: FOO" in refused


def test_copy_cannot_escape_build_context(host: Cluster, tmp_path: Path) -> None:
    (tmp_path / "inner").mkdir()
    (tmp_path / "inner" / "up").symlink_to("../../../../../../../../etc")
    (tmp_path / "host").symlink_to("/etc/hostname")
    for source, reason in (
        ("host", "stat host: file does not exist"),
        ("inner/up/hostname", "stat inner/up/hostname: file does not exist"),
        ("../../etc/hostname", "forbidden path outside the build context"),
    ):
        (tmp_path / "Dockerfile").write_text(f"FROM busybox\nCOPY {source} /found\n")
        assert reason in host.docker("m1", "build", str(tmp_path), check=False)


def test_client_disconnect_cancels_build(host: Cluster, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN sleep 50\n")
    command = ["docker", "-H", host.hosts["m1"]["docker_host"], "build", str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=os.environ) as client:
        eventually(lambda: host.docker("m1", "ps", "-q"), bool)
        client.kill()
    eventually(lambda: host.docker("m1", "ps", "-aq"), lambda left: not left)


def _built(host: Cluster, context: Path) -> str:
    return host.docker("m1", "build", "-q", str(context))


@pytest.mark.slow
def test_agent_crash_during_build_leaves_no_containers(host: Cluster, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN sleep 50\n")
    command = ["docker", "-H", host.hosts["m1"]["docker_host"], "build", str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        eventually(lambda: host.docker("m1", "ps", "-q"), bool)
        host.sandbox("kill", "m1", "agent")
    eventually(lambda: host.run("m1", "ps").returncode, lambda code: code == 0)
    assert host.docker("m1", "ps", "-aq") == ""


def test_files_of_a_run_step_are_moved_and_equal_its_archive(
    host: Cluster, tmp_path: Path
) -> None:
    script = (
        "mkdir -m 2775 /d && echo a >/d/a && ln /d/a /d/b && ln -s a /d/c && chown 7:8 /d/a"
        " && rm /bin/cat /bin/ls && chmod 4755 /d/a && stat -c %i /d/a >/inode"
    )
    (tmp_path / "Dockerfile").write_text(f"FROM busybox\nRUN {script}\n")
    host.docker("m1", "build", "-t", "moved:1", str(tmp_path))
    [image] = json.loads(host.docker("m1", "inspect", "moved:1"))
    layers = host.run_directory("m1").with_name("state") / "images/layers"
    layer = layers / image["RootFS"]["Layers"][-1][7:]

    def files() -> dict[Path, tuple[int, ...]]:
        found = {path: path.lstat() for path in layer.rglob("*")}
        return {
            path: (s.st_mode, s.st_uid, s.st_gid, s.st_nlink, s.st_mtime_ns)
            if not path.is_char_device()  # a whiteout has the time of its unpacking
            else (s.st_mode, s.st_uid, s.st_gid)
            for path, s in found.items()
        }

    assert int((layer / "inode").read_text()) == (layer / "d/a").stat().st_ino
    moved, saved = files(), str(tmp_path / "saved.tar")
    host.docker("m1", "save", "-o", saved, "moved:1")
    host.docker("m1", "rmi", "moved:1")
    assert not layer.exists()
    host.docker("m1", "load", "-i", saved)
    assert files() == moved
    host.docker("m1", "rmi", "moved:1")
