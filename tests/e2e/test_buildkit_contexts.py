"""Build contexts of BuildKit clients: which files are sent, and from where."""

import fcntl
import signal
import subprocess
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient, cached_steps
from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


def test_only_referenced_files_are_transferred(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "large").write_bytes(b"x" * 20_000_000)
    (tmp_path / "deep").mkdir()
    (tmp_path / "deep" / "two.txt").write_text("2\n")
    (tmp_path / "deep" / "three.tmp").write_text("3\n")
    (tmp_path / "link").symlink_to("deep")
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox AS unneeded\nCOPY large /\n"
        "FROM busybox\nCOPY deep/*.txt link/two.txt /found/\nCMD ls /found\n"
    )
    done = client.build(tmp_path, "files:1")
    assert done.returncode == 0, done.stderr
    assert "transferring context: 2B" in done.stderr
    assert host.docker("m1", "run", "--rm", "files:1").split() == ["two.txt"]


@pytest.mark.slow
def test_onbuild_triggers_get_the_whole_context(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox\nONBUILD COPY . /all\nONBUILD RUN echo trigger\n"
    )
    assert client.build(tmp_path, "triggers:1").returncode == 0
    (tmp_path / "one").write_text("1")
    (tmp_path / "Dockerfile").write_text("FROM triggers:1\nCOPY one /\nCMD ls /all\n")
    done = client.build(tmp_path, "files:2")
    assert done.returncode == 0, done.stderr
    assert host.docker("m1", "run", "--rm", "files:2").split() == ["Dockerfile", "one"]
    assert "3/4] ONBUILD RUN echo trigger" in done.stderr


def test_named_contexts_replace_images_and_stages(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    for name in ("named:1", "named:2", "named:3"):  # named contexts replace these images
        host.docker("m1", "tag", "busybox", name)
    other, main = tmp_path / "other", tmp_path / "main"
    other.mkdir()
    main.mkdir()
    (other / "text").write_text("from elsewhere\n")
    (other / "ignored").write_text("-")
    (other / ".dockerignore").write_text("ignored\n")
    (main / "Dockerfile").write_text(
        "FROM named:1 AS first\nRUN echo replaced > /text\nFROM named:1 AS second\n"
        "FROM named:2\nCOPY --from=first /text /first\nCOPY --from=named:3 . /other/\n"
        "COPY --from=second /text /second\nCMD cat first other/text second; ls other\n"
    )
    contexts = {
        "named:1": "docker-image://busybox",
        "named:2": "docker-image://docker.io/library/busybox:latest",
        "second": str(other),
        "named:3": str(other),
    }
    flags = [f"--build-context={name}={value}" for name, value in contexts.items()]
    done = client.build(main, "files:3", *flags)
    assert done.returncode == 0, done.stderr
    assert host.docker("m1", "run", "--rm", "files:3").splitlines() == [
        *("replaced", "from elsewhere", "from elsewhere", "text"),
    ]


@pytest.mark.slow
def test_add_host_and_network_none_apply_to_run(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox\nRUN ip route | sed -n 's/default via \\([0-9.]*\\).*/\\1/p' > /gateway\n"
        "RUN cat /etc/hosts > /hosts\nCMD cat gateway hosts\n"
    )
    hosts = ["--add-host=outside:host-gateway", "--add-host=other=10.1.2.3"]
    done = client.build(tmp_path, "files:5", *hosts)
    assert done.returncode == 0, done.stderr
    gateway, *found = host.docker("m1", "run", "--rm", "files:5").splitlines()
    assert f"{gateway}\toutside" in found
    assert "10.1.2.3\tother" in found
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN ! ip link | grep eth0\n")
    assert client.build(tmp_path, "files:6", "--network=none").returncode == 0


@pytest.mark.slow
def test_only_changed_files_are_transferred_again(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nCOPY . /all\n")
    (tmp_path / "large").write_bytes(bytes(17 << 20))  # a small context is always sent whole
    for number in range(300):
        (tmp_path / f"{number}.txt").write_text("old\n")
    client.metadata(tmp_path, "files:7")
    assert cached_steps(client.build(tmp_path, "files:7").stderr) == {"COPY . /all": True}
    (tmp_path / "1.txt").unlink()
    (tmp_path / "2.txt").write_text("new\n")
    assert "transferring context: 4B" in client.build(tmp_path, "files:7").stderr
    found = host.docker("m1", "run", "--rm", "files:7", "sh", "-c", "cat /all/*.txt")
    assert sorted(found.split()) == ["new"] + ["old"] * 298


@pytest.mark.slow
@pytest.mark.parametrize("who_dies", ["client", "agent"])
def test_interrupted_transfer_leaves_no_files(
    host: Cluster, client: BuildKitClient, tmp_path: Path, who_dies: str
) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nCOPY . /all\n")
    held = tmp_path / "held"
    held.write_text("old")
    client.buildx("prune", "-f")
    old = client.metadata(tmp_path, "files:9")["containerimage.digest"]
    held.write_text(who_dies)
    state = host.run_directory("m1").with_name("state")
    with held.open() as file:
        # A lease makes the client wait when it opens the file. Its signal must be harmless.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        with client.running(tmp_path, "files:9") as building:
            eventually(
                lambda: fcntl.fcntl(file, fcntl.F_GETLEASE), lambda kind: kind != fcntl.F_WRLCK
            )
            if who_dies == "agent":
                host.sandbox("kill", "m1", "agent")
            else:
                building.kill()
    eventually(
        lambda: [*state.glob("tmp/*"), *state.glob("build-caches/*")], lambda left: not left
    )
    eventually(lambda: host.run("m1", "ps").returncode, lambda code: code == 0)
    assert host.docker("m1", "inspect", "-f", "{{.Id}}", "files:9") == old
    client.metadata(tmp_path, "files:9")
    assert host.docker("m1", "run", "--rm", "files:9", "cat", "/all/held") == who_dies


@pytest.mark.slow
def test_contexts_are_fetched_from_http_urls(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    """The main context is an archive; the named ones are an archive and a file."""
    remote, served = tmp_path / "remote", tmp_path / "served"
    remote.mkdir()
    served.mkdir()
    (remote / "text").write_text("remote\n")
    (remote / "Dockerfile").write_text(
        "FROM busybox\nCOPY text /\nCOPY --from=archive text /archived\n"
        "COPY --from=single context /single\nCMD cat text archived single\n"
    )
    subprocess.run(["tar", "-czf", served / "all.tgz", "-C", remote, "."], check=True)
    (served / "file").write_text("single\n")
    (served / "Dockerfile").write_text(
        "FROM busybox\nCOPY file all.tgz /www/\nCMD httpd -f -h /www\n"
    )
    assert client.build(served, "server:1").returncode == 0
    server = host.docker("m1", "run", "-d", "server:1")
    network = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    address = f"http://{host.docker('m1', 'inspect', '-f', network, server)}"
    try:
        named = (
            f"--build-context=archive={address}/all.tgz",
            f"--build-context=single={address}/file",
        )
        image = client.metadata(f"{address}/all.tgz", "files:8", *named)[
            "containerimage.digest"
        ]
        with (served / "all.tgz").open("rb") as archive:
            piped = client.run("docker", "build", "-q", *named, "-", stdin=archive)
        assert piped.stdout.strip() == image, piped.stderr
        done = client.build(remote, "", f"--file={address}/file")
        assert ">>> single" in done.stderr  # read as a Dockerfile
    finally:
        host.docker("m1", "rm", "-f", server)
    assert host.docker("m1", "run", "--rm", "files:8").split() == ["remote", "remote", "single"]


@pytest.mark.slow
def test_no_cache_filter_rebuilds_only_named_stage(
    client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox AS one\nRUN echo 1 > /1\nFROM busybox\nRUN echo 2\nCOPY --from=one /1 /\n"
    )
    client.metadata(tmp_path, "")
    steps = cached_steps(client.build(tmp_path, "", "--no-cache-filter=one").stderr)
    assert (steps["RUN echo 1 > /1"], steps["RUN echo 2"]) == (False, True)
