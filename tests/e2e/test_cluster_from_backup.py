"""`shoal cluster create --from`, on other hosts than those of the old cluster."""

import json
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest

from shoal.model.api.routes import shoal_routes
from tests.e2e.mesh_cluster import running_mesh
from tests.e2e.mesh_network import nft
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.integration.s3_server import KEYS, s3_server
from tests.polling import eventually
from tests.tools import tool
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.root, pytest.mark.slow, needs_ssh_hosts, pytest.mark.timeout(900)]

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "/bin"]
VOLUME /www/anonymous
CMD ["httpd", "-f", "-p", "80", "-h", "/www"]
"""
COMPOSE = """name: shop
services:
  db:
    build: .
    init: true
    ports: ["8080:80"]
    volumes: ["rows:/www/named", "./data:/www/bound"]
    deploy: {placement: {constraints: [node.labels.disk==ssd]}}
  web:
    build: .
    init: true
    deploy: {labels: {shoal.backup.exclude: "true"}}
volumes: {rows: {}}
"""
FOLDERS = ("anonymous", "named", "bound")


def files_in(place: Path) -> dict[Path, int]:
    return {file: file.stat().st_mtime_ns for file in place.rglob("*") if file.is_file()}


def in_db(hosts, host: str, script: str) -> str:
    container = hosts.docker(host, "ps", "-q", "--filter", "name=shop_db").strip()
    return hosts.docker(host, "exec", container, "sh", "-c", script)


def write(hosts, host: str, text: str) -> None:
    in_db(hosts, host, "; ".join(f"echo {text} >/www/{name}/row" for name in FOLDERS))


def rows(hosts, host: str) -> set[str]:
    return set(in_db(hosts, host, f"cd /www; cat {'/row '.join(FOLDERS)}/row").split())


def count_packets(hosts, host: str, other: str) -> None:
    rule = f"ip daddr {hosts.plan.host(other).address} counter"
    chain = f"chain output {{ type filter hook output priority 0; {rule}; }}"
    nft(hosts.plan.host(host).netns, f"table ip counted {{ {chain}; }}")


def test_create_from_backups_brings_apps_back_beside_the_old_cluster(tmp_path, monkeypatch):
    tool("restic")
    monkeypatch.setenv("SHOAL_BACKUP_PASSPHRASE", "a phrase for this test")
    project, place, copy = tmp_path / "shop", tmp_path / "backups", tmp_path / "copy"
    (project / "data").mkdir(parents=True)
    (project / "data/seed").write_text("from the project")
    (project / "Dockerfile").write_text(DOCKERFILE)
    (project / "compose.yaml").write_text(COMPOSE)
    shutil.copy(tool("busybox"), project)
    with running_mesh(3, 0, bare=True) as hosts, ssh_hosts(hosts.plan) as laptop:
        laptop.shoal("cluster", "create", "m1")
        hosts.docker("m1", "node", "update", "--label-add", "disk=ssd", "m1")
        laptop.shoal("deploy", cwd=project)
        write(hosts, "m1", "saved")
        laptop.shoal("backup", "schedule", "@yearly", "--to", str(place), "--volumes")
        old_token = hosts.docker("m1", "swarm", "join-token", "-q", "manager")
        old_containers = hosts.docker("m1", "ps", "-q", "--filter", "name=shop_")
        shutil.copytree(place, copy, ignore=shutil.ignore_patterns("*.lock"))
        shutil.rmtree(project)
        before = files_in(copy)
        create = "cluster", "create", "--from", str(copy)
        for host in ("m2", "m3"):
            count_packets(hosts, host, "m1")

        assert "not created from these backups" in laptop.refused(*create, "m1")
        said = laptop.refused(*create, "--host-dir", "/nowhere", "m2", "m3")
        assert "rsync" in said
        assert "No host was changed" in said

        done = laptop.run("shoal", *create, "--take-over", "m2", "m3")
        assert done.returncode == 1
        assert "shoal node label NODE disk=ssd" in done.stdout
        assert "has not taken over" in done.stdout
        assert not hosts.docker("m2", "ps", "-aq", "--filter", "name=shop_db")

        hosts.docker("m2", "node", "update", "--label-add", "disk=ssd", "m3")
        said = laptop.shoal(*create, "m2", "m3")
        assert "Running: shop" in said
        assert "shoal cluster take-over" in said
        assert rows(hosts, "m3") == {"saved"}
        assert in_db(hosts, "m3", "cat /www/bound/seed") == "from the project"
        assert (
            hosts.docker("m2", "node", "ls", "--format", "{{.Status}}").split() == ["Ready"] * 2
        )
        assert hosts.docker("m2", "swarm", "join-token", "-q", "manager") != old_token
        assert hosts.docker("m2", "swarm", "ca") != hosts.docker("m1", "swarm", "ca")
        assert files_in(copy) == before

        assert "Down" not in laptop.run("shoal", "status").stdout
        write(hosts, "m3", "newer")
        assert "has taken over" in laptop.shoal(*create, "--take-over", "m2", "m3")
        assert rows(hosts, "m3") == {"newer"}
        eventually(lambda: len(list(copy.glob("*.backup"))), lambda count: count > 1)

        for host in ("m2", "m3"):
            assert (
                "packets 0 " in hosts.on(host, "nft", "list", "table", "ip", "counted").stdout
            )
        assert hosts.docker("m1", "ps", "-q", "--filter", "name=shop_") == old_containers
        assert hosts.docker("m1", "node", "ls", "--format", "{{.Hostname}}").split() == ["m1"]
        laptop.shoal("cluster", "connect", "m1")
        listed = json.loads(laptop.run("shoal", "cluster", "ls", "--json").stdout)
        managers = {cluster["Name"]: cluster["Managers"] for cluster in listed}
        assert managers == {"m1": ["ssh://m1"], "m2": ["ssh://m2"]}


def interrupt(laptop, command, at: str) -> None:
    with subprocess.Popen(
        ["env", "--default-signal=INT", "shoal", *command],
        env=laptop.environment,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        lines = []
        for line in process.stderr:
            lines.append(line)
            if at in line:
                time.sleep(1 if at == "Creating" else 0)  # until the host has the backup
                os.killpg(process.pid, signal.SIGINT)  # like Ctrl-C
                break
        lines += process.stderr
    assert process.returncode == 128 + signal.SIGINT, "".join(lines)


def test_interrupted_create_from_a_copied_bucket_replicates_again(tmp_path, monkeypatch):
    tool("restic")
    monkeypatch.setenv("SHOAL_BACKUP_PASSPHRASE", "a phrase for this test")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEYS.access_key)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", KEYS.secret_key)
    project, place, served = tmp_path / "shop", tmp_path / "backups", tmp_path / "s3"
    (project / "data").mkdir(parents=True)
    served.mkdir()
    (project / "Dockerfile").write_text(DOCKERFILE)
    copies = '{labels: {shoal.volumes.copies: "2", shoal.volumes.size: 64m}}'
    compose = COMPOSE.replace("rows: {}", f"rows: {copies}").replace(
        "node.labels.disk==ssd", ""
    )
    (project / "compose.yaml").write_text(compose)
    shutil.copy(tool("busybox"), project)
    with (
        running_mesh(4, 0, bare=True) as hosts,
        watchdog(
            hosts.plan.directory,
            800,
            (*hosts.shoal, "sandbox", "down", "--name", hosts.name),
        ),
        ssh_hosts(hosts.plan) as laptop,
        s3_server(served, hosts.plan.machine_address) as bucket,
    ):
        laptop.shoal("cluster", "create", "m1", "m2")
        hosts.docker("m1", "swarm", "update", "--autolock")
        unlock_key = hosts.docker("m1", "swarm", "unlock-key", "-q")
        laptop.shoal("deploy", cwd=project)
        write(hosts, host_of_db(hosts, "m1"), "saved")
        laptop.shoal("backup", "schedule", "@yearly", "--to", str(place), "--volumes")
        laptop.shoal("app", "stop", "--app", "shop")
        hosts.on_all("kill", ("m1", "m2"))
        place.rename(served / "bucket/copy")
        source = "--from", "s3://bucket/copy", "--s3-endpoint", bucket.endpoint
        create = "cluster", "create", *source, "--managers", "2", "m3", "m4"

        for step in ("Creating", "Joining", "Reading the backup"):
            interrupt(laptop, create, step)
        said = laptop.shoal(*create)

        assert "docker swarm unlock-key" in said
        assert hosts.docker("m3", "swarm", "unlock-key", "-q") == unlock_key
        assert rows(hosts, host_of_db(hosts, "m3")) == {"saved"}
        (volume,) = hosts.call("m3", shoal_routes.REPLICATED_VOLUME_LIST.path())
        assert len(volume["Copies"]) == 2
        laptop.shoal("app", "stop", "--app", "shop")


def host_of_db(hosts, manager: str) -> str:
    running = "--filter", "desired-state=running", "--format", "{{.Node}}"
    return hosts.docker(manager, "service", "ps", *running, "shop_db").strip()
