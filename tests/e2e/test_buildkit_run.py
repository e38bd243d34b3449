"""`RUN --mount` and `RUN --network`, with buildx."""

import re
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.common.linux.mountinfo import mount_points_below
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

SECRET = "s3cr3t-value"
LIST_KEYS, NO_KEYS = b"\0\0\0\1\x0b", b"\0\0\0\5\x0c\0\0\0\0"


def build(client: BuildKitClient, directory: Path, dockerfile: str, *flags: str) -> str:
    """Build an image `run:1` and return the output."""
    (directory / "Dockerfile").write_text(dockerfile)
    done = client.build(directory, "run:1", *flags)
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.slow
def test_run_mounts_files_from_stages_and_context(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "file").write_text("first")
    (tmp_path / "link").symlink_to("/data/../../data")
    dockerfile = """
        FROM busybox AS made
        RUN mkdir /out && echo made > /out/file
        FROM busybox
        WORKDIR /work
        ARG directory=out
        RUN --mount=target=context --mount=from=made,source=$directory,target=/made,rw \\
            --mount=type=bind,source=link,dst=/linked --mount=src=data/file,dst=/file \\
            --mount=type=tmpfs,target=/fast,size=1m \\
            cat context/data/file /made/file /linked/file /file > /result \\
            && ! touch /linked/new 2>/dev/null && touch /made/new \\
            && df /fast | grep -q 1024 && printf '#!/bin/sh\\n' > /fast/run \\
            && chmod +x /fast/run && /fast/run
        RUN --mount=from=made,target=/made [ ! -e /made/out/new ]
        RUN ls / >> /result
    """
    build(client, tmp_path, dockerfile)
    found = host.docker("m1", "run", "--rm", "run:1", "cat", "/result").split()
    assert found[:3] == ["firstmade", "firstfirstbin", "dev"]
    assert not {"made", "linked", "file", "fast"} & set(found)
    assert build(client, tmp_path, dockerfile).count("CACHED") >= 3
    (tmp_path / "data" / "file").write_text("second")
    build(client, tmp_path, dockerfile)
    assert host.docker("m1", "run", "--rm", "run:1", "cat", "/result").startswith("secondmade")


def test_build_secret_is_not_stored_in_image(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "token").write_text(SECRET)
    (tmp_path / ".dockerignore").write_text("token")
    dockerfile = f"""
        FROM busybox
        RUN --mount=type=secret,id=token,uid=7,mode=0440 \\
            --mount=type=secret,id=token,env=TOKEN \\
            --mount=type=secret,id=other,target=/other --mount=type=secret,id=token,dst=/a/b \\
            stat -c '%u %a' /run/secrets/token > /result \\
            && [ "$TOKEN" = {SECRET[:6]}"{SECRET[6:]}" ] && [ "$(cat /a/b)" = "$TOKEN" ] \\
            && [ ! -e /other ] && [ "$(stat -fc %T /a/b)" = tmpfs ]
        RUN [ ! -e /run/secrets/token ] && [ -z "$TOKEN" ]
    """
    secret = f"--secret=id=token,src={tmp_path}/token"
    build(client, tmp_path, dockerfile, secret)
    assert host.docker("m1", "run", "--rm", "run:1", "cat", "/result") == "7 440"
    assert SECRET not in host.docker("m1", "history", "--no-trunc", "run:1")
    assert SECRET not in host.docker("m1", "inspect", "run:1")
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox\nRUN --mount=type=secret,id=no,required true\n"
    )
    done = client.build(tmp_path, "run:2")
    assert done.returncode != 0
    assert "the client has no secret no, which is required" in done.stderr


@pytest.fixture
def ssh_agent(tmp_path: Path) -> Iterator[Path]:
    """An SSH agent without keys."""
    path = tmp_path / "agent"
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))
        listening.listen()

        def serve() -> None:
            while True:
                try:
                    connection, _ = listening.accept()
                except OSError:
                    return
                with connection:
                    while connection.recv(5) == LIST_KEYS:
                        connection.sendall(NO_KEYS)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield path
        listening.shutdown(socket.SHUT_RDWR)
    thread.join()


def test_ssh_agent_is_forwarded_to_run(
    host: Cluster, client: BuildKitClient, tmp_path: Path, ssh_agent: Path
) -> None:
    context = tmp_path / "context"
    context.mkdir()
    (context / "Dockerfile").write_text("""
        FROM busybox
        RUN --mount=type=ssh,required,mode=0666 --mount=type=ssh,id=other,target=/other \\
            echo $SSH_AUTH_SOCK $(stat -c %a $SSH_AUTH_SOCK) > /result && [ ! -e /other ] \\
            && timeout 20 sh -c 'while [ ! -e /asked ]; do sleep 0.1; done'
    """)
    with client.running(context, "run:1", f"--ssh=default={ssh_agent}") as building:
        [container] = eventually(lambda: host.docker("m1", "ps", "-q").split(), bool)
        pid = host.docker("m1", "inspect", "-f", "{{.State.Pid}}", container)
        with socket.socket(socket.AF_UNIX) as asking:
            asking.connect(f"/proc/{pid}/root/run/buildkit/ssh_agent.0")
            for _ in range(2):
                asking.sendall(LIST_KEYS)
                assert asking.recv(len(NO_KEYS), socket.MSG_WAITALL) == NO_KEYS
        Path(f"/proc/{pid}/root/asked").touch()  # an exec could be killed by the step's end
        assert building.wait(30) == 0
    result = host.docker("m1", "run", "--rm", "run:1", "cat", "/result")
    assert result == "/run/buildkit/ssh_agent.0 666"
    (context / "Dockerfile").write_text("FROM busybox\nRUN --mount=type=ssh exit 4\n")
    assert "exit code: 4" in client.build(context, "", f"--ssh=default={ssh_agent}").stderr


@pytest.mark.slow
def test_run_network_none_works_and_host_needs_entitlement(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    build(
        client,
        tmp_path,
        "FROM busybox\nRUN --network=none ls /sys/class/net > /result\n",
    )
    assert host.docker("m1", "run", "--rm", "run:1", "cat", "/result") == "lo"
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN --network=host true\n")
    done = client.build(tmp_path, "run:2")
    assert done.returncode != 0
    assert "RUN --network=host needs the entitlement network.host" in done.stderr
    assert client.build(tmp_path, "run:2", "--allow=network.host").returncode == 0
    (tmp_path / "Dockerfile").write_text("FROM busybox\n\nRUN --security=insecure true\n")
    done = client.build(tmp_path, "run:2")
    assert "line 3: RUN --security=insecure is not supported" in done.stderr


def test_cache_mounts_persist_and_can_be_listed_and_pruned(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    def write(number: int, options: str = "") -> str:
        return f"""
            FROM busybox AS start
            RUN mkdir -m 0700 /start && echo {number} > /start/file
            FROM busybox
            RUN --mount=type=cache,target=/cache{options} \\
                echo {number} >> /cache/file && cp /cache/file /result \\
                && stat -c %a /cache >> /result
        """

    def result() -> list[str]:
        return host.docker("m1", "run", "--rm", "run:1", "cat", "/result").split()

    host.docker("m1", "builder", "prune", "-af")  # leftovers of other tests
    build(client, tmp_path, write(1))
    build(client, tmp_path, write(2))
    assert result() == ["1", "2", "755"]
    build(client, tmp_path, write(3, ",sharing=locked,id=/cache"))
    assert result() == ["1", "2", "3", "755"]
    build(client, tmp_path, write(4, ",from=start,source=/start,id=other"))
    assert result() == ["4", "4", "755"]
    assert host.docker("m1", "system", "df", "-v").count("exec.cachemount") == 2
    usage = client.buildx("du", "--verbose", "--filter=type=exec.cachemount")
    assert set(re.findall(r"Description: +(.*)", usage)) == {
        "cached mount /cache",
        'cached mount /cache with id "other"',
    }
    assert client.buildx("prune", "-f", "--filter=description~=other").count("true") == 1
    assert "Total reclaimed space: 0B" in host.docker(
        *("m1", "builder", "prune", "-f", "--filter", "until=24h")
    )
    removed = host.docker("m1", "builder", "prune", "-f", "--filter=type=exec.cachemount")
    assert len(removed.partition("\n\n")[0].splitlines()) == 2
    assert "exec.cachemount" not in host.docker("m1", "system", "df", "-v")
    build(client, tmp_path, write(5))
    assert result() == ["5", "755"]


@pytest.mark.slow
@pytest.mark.parametrize("who_dies", ["client", "agent"])
def test_run_step_writes_no_secret_to_disk_and_leaks_no_mount(
    host: Cluster, client: BuildKitClient, tmp_path: Path, who_dies: str
) -> None:
    (tmp_path / "token").write_text(SECRET)
    context = tmp_path / "context"
    context.mkdir()
    (context / "Dockerfile").write_text("""
        FROM busybox
        RUN --mount=type=secret,id=token,env=TOKEN,target=/token --mount=target=/context,rw \\
            --mount=type=cache,target=/cache,sharing=locked --mount=type=tmpfs,target=/fast \\
            --mount=from=busybox,source=/bin,target=/other \\
            cp /token /fast/ && sleep 1000
    """)
    secret = f"--secret=id=token,src={tmp_path}/token"
    state = host.run_directory("m1").with_name("state")
    with client.running(context, "run:3", secret) as building:
        [container] = eventually(lambda: host.docker("m1", "ps", "-q").split(), bool)
        assert SECRET in host.docker("m1", "exec", container, "env")
        assert SECRET not in host.docker("m1", "inspect", container)
        search = ["find", str(state), "-xdev", "-type", "f", "-exec", "grep", "-l", SECRET]
        found = subprocess.run(
            [*search, "{}", "+"], capture_output=True, text=True, check=False
        )
        assert found.stdout == ""
        if who_dies == "client":
            building.kill()
        else:
            host.sandbox("kill", "m1", "agent")
        assert building.wait(60) != 0
    eventually(lambda: host.run("m1", "ps").returncode, lambda code: code == 0)
    eventually(lambda: mount_points_below(state / "tmp"), lambda left: not left)
    eventually(lambda: list((state / "tmp").iterdir()), lambda left: not left)
    assert host.docker("m1", "ps", "-aq") == ""
    assert host.docker("m1", "images", "-q", "run:3") == ""
    assert not list(host.run_directory("m1").glob("buildkit/session*"))
    host.docker("m1", "builder", "prune", "-f")
    assert list((state / "build-caches").iterdir()) == []
