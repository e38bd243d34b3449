"""A dry run reports why tasks could not start on their nodes."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

ON_WORKER = {
    "image": "busybox",
    "pull_policy": "never",
    "deploy": {"placement": {"constraints": ["node.hostname==w1"]}},
}


@pytest.fixture
def ports_in_use(cluster: Cluster) -> Iterator[None]:
    ports = ("-p", "3181:80", "-p", "127.0.0.1:3182:80", "-p", "3183:80/udp")
    cluster.docker("w1", "run", "-d", "--name=holder", *ports, "busybox", "sleep", "999")
    yield
    cluster.docker("w1", "rm", "-f", "holder")


def dry_run(
    cluster: Cluster, folder: Path, services: dict[str, Any], **top: object
) -> tuple[int, str]:
    project = {
        "services": {key: ON_WORKER | service for key, service in services.items()},
        **top,
    }
    (folder / "compose.yaml").write_text(json.dumps(project))
    host = cluster.hosts["m1"]["docker_host"]
    done = subprocess.run(
        [*cluster.shoal, "deploy", "-H", host, "--name=dry", "--dry-run"],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stderr + done.stdout


@pytest.mark.usefixtures("ports_in_use")
def test_dry_run_fails_if_task_cannot_start_on_its_node(
    cluster: Cluster, tmp_path: Path
) -> None:
    cases: dict[str, tuple[dict[str, Any], str]] = {
        "loopback": ({"ports": ["127.0.0.1:3182:80"]}, "3182/tcp is in use by a container"),
        "hostmode": (
            {"ports": [{"published": 3183, "target": 80, "protocol": "udp", "mode": "host"}]},
            "3183/udp is in use",
        ),
        "cpus": ({"cpus": 4000}, "CPUs available"),
        "gpu": ({"gpus": "all"}, "could not select device driver"),
        "macvlan": ({"networks": ["lan"]}, "no interface eth9"),
        "bound": ({"volumes": ["data:/data"]}, "/srv/not-there does not exist"),
    }
    lan = {
        "driver": "macvlan",
        "driver_opts": {"parent": "eth9"},
        "ipam": {"config": [{"subnet": "192.0.2.0/24"}]},
    }
    data = {"driver_opts": {"type": "none", "o": "bind", "device": "/srv/not-there"}}
    services = {key: service for key, (service, _) in cases.items()}
    status, output = dry_run(
        cluster, tmp_path, services, networks={"lan": lan}, volumes={"data": data}
    )
    assert status == 1, output
    rows = {
        row.split()[1]: row for row in output.splitlines() if "would not start: on w1" in row
    }
    for key, (_, expected) in cases.items():
        assert expected in rows.get(key, ""), output


def test_dry_run_refuses_an_address_that_its_node_lacks(
    cluster: Cluster, tmp_path: Path
) -> None:
    manager = cluster.hosts["m1"]["address"]
    ports = {"nowhere": "192.0.2.7:3184:80", "elsewhere": f"{manager}:3184:80"}
    services = {key: {"ports": [port]} for key, port in ports.items()}
    status, output = dry_run(cluster, tmp_path, services)
    assert status == 1, output
    assert "no node has the IP address 192.0.2.7" in output
    assert f"{manager}, which is on m1, but its constraints rule that out" in output


@pytest.mark.usefixtures("ports_in_use")
def test_routing_mesh_port_in_use_is_only_a_warning(cluster: Cluster, tmp_path: Path) -> None:
    web = {"ports": ["3181:80", "3185:80", "127.0.0.1:3186:80"], "cpus": 0.5}
    status, output = dry_run(cluster, tmp_path, {"web": web})
    assert status == 0, output
    assert output.count("in use") == 1
    assert "warning: on w1, port 3181/tcp is in use by a container" in output
