"""Behaviour that Docker's own integration tests check: addresses, links, digests, errors."""

import json
import platform
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.test_local_networks import inspect, pings, run
from tests.system_calls import system_call_program
from tests.tools import UNSUPPORTED

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

_DUAL_STACK = ("--ipv6", "--subnet", "10.68.0.0/24", "--subnet", "fd68::/64")


@pytest.fixture(autouse=True)
def remove_networks(host: Cluster) -> Iterator[None]:
    yield
    if containers := host.docker("m1", "ps", "-aq").split():
        host.docker("m1", "rm", "-f", *containers)
    host.docker("m1", "network", "prune", "-f")


def request(host: Cluster, path: str, body: object = None) -> tuple[int, str]:
    """Return status and body of the response; with a body, the request is a POST."""
    command = ["curl", "-s", "--unix-socket", str(host.run_directory("m1") / "docker.sock")]
    if body is not None:
        command += ["-H", "Content-Type: application/json", "-d", json.dumps(body)]
    output = subprocess.check_output([*command, "-w", "%{http_code}", f"http://docker{path}"])
    return int(output[-3:]), output[:-3].decode()


def endpoints(host: Cluster, container: str) -> dict[str, Any]:
    return dict(inspect(host, "container", container)["NetworkSettings"]["Networks"])


def addresses(host: Cluster, container: str) -> dict[str, tuple[str, str]]:
    return {
        network: (endpoint["IPAddress"], endpoint["GlobalIPv6Address"])
        for network, endpoint in endpoints(host, container).items()
    }


@pytest.mark.slow
def test_container_keeps_its_ip_addresses_while_they_are_free(host: Cluster) -> None:
    host.docker("m1", "network", "create", *_DUAL_STACK, "red")
    run(host, "web", "--stop-signal", "KILL")
    host.docker("m1", "network", "connect", "red", "web")
    first = addresses(host, "web")
    host.docker("m1", "restart", "web")
    assert addresses(host, "web") == first
    host.docker("m1", "network", "disconnect", "red", "web")
    host.docker("m1", "network", "connect", "red", "web")
    assert addresses(host, "web") == first
    host.docker("m1", "stop", "web")
    run(host, "other", "--network", "red", "--ip", first["red"][0])
    host.docker("m1", "start", "web")
    now = addresses(host, "web")
    assert now["red"][0] != first["red"][0]
    assert (now["bridge"], now["red"][1]) == (first["bridge"], first["red"][1])
    assert pings(host, "other", "web")


@pytest.mark.slow
def test_ipv6_link_local_works_and_disable_ipv6_removes_address(host: Cluster) -> None:
    host.docker("m1", "network", "create", *_DUAL_STACK, "red")
    run(host, "one", "--network", "red", "--mac-address", "02:42:ac:11:00:02")
    run(host, "two", "--network", "red")
    assert pings(host, "two", "fe80::42:acff:fe11:2%eth0")
    run(host, "v4", "--network", "red", "--sysctl", "net.ipv6.conf.all.disable_ipv6=1")
    option = "com.docker.network.endpoint.sysctls=net.ipv6.conf.IFNAME.disable_ipv6=1"
    run(host, "late")
    host.docker("m1", "network", "connect", "--driver-opt", option, "red", "late")
    for name in ("v4", "late"):
        assert addresses(host, name)["red"][1] == ""
        assert pings(host, "two", name)
        answer = host.docker("m1", "exec", "two", "ping", "-6", "-c1", name, check=False)
        assert "bad address" in answer


def test_mac_address_is_kept_when_the_network_mode_is_an_id(host: Cluster) -> None:
    network = host.docker("m1", "network", "create", "red")
    body = {
        "Image": "busybox",
        "Cmd": ["sleep", "600"],
        "MacAddress": "02:42:ac:11:00:42",
        "HostConfig": {"NetworkMode": network},
        "NetworkingConfig": {"EndpointsConfig": {"red": {"Aliases": ["www"]}}},
    }
    assert request(host, "/v1.25/containers/create?name=web", body)[0] == 201
    host.docker("m1", "start", "web")
    assert endpoints(host, "web")["red"]["MacAddress"] == "02:42:ac:11:00:42"


@pytest.mark.slow
def test_link_alias_resolves_only_on_its_network(host: Cluster) -> None:
    for network in ("red", "blue"):
        host.docker("m1", "network", "create", network)
    run(host, "db", "--network", "red")
    run(host, "web", "--network", "red", "--link", "db:on-red")
    host.docker("m1", "network", "connect", "blue", "db")
    host.docker("m1", "network", "connect", "--link", "db:on-blue", "blue", "web")
    assert pings(host, "web", "on-red")
    host.docker("m1", "network", "disconnect", "red", "db")
    assert pings(host, "web", "on-blue")
    assert not pings(host, "web", "on-red")


def test_digest_of_another_repository_is_not_found(host: Cluster, tmp_path: Path) -> None:
    host.docker("m1", "save", "-o", str(tmp_path / "image.tar"), "busybox")
    with tarfile.open(tmp_path / "image.tar") as archive:
        index = archive.extractfile("index.json")
        assert index is not None
        digest = json.load(index)["manifests"][0]["digest"]
    assert request(host, f"/images/busybox@{digest}/json")[0] == 200
    other = f"other@{digest}"
    assert request(host, "/containers/create", {"Image": other, "Cmd": ["true"]})[0] == 404
    for words in (("image", "inspect", other), ("tag", other, "copy"), ("rmi", other)):
        assert f"No such image: {other}" in host.docker("m1", *words, check=False)
    assert request(host, f"/images/{other}/get")[0] == 404


def test_attach_errors_are_plain_text(host: Cluster) -> None:
    assert request(host, "/containers/gone/attach", {}) == (404, "No such container: gone\r\n")


def test_unknown_volume_driver_is_a_404(host: Cluster) -> None:
    mount = {"Type": "volume", "Target": "/v", "VolumeOptions": {"DriverConfig": {"Name": "/"}}}
    body = {"Image": "busybox", "HostConfig": {"Mounts": [mount]}}
    status, text = request(host, "/containers/create", body)
    assert status == 404
    assert 'plugin "/" not found' in json.loads(text)["message"]


def test_image_create_event_needs_api_1_46(host: Cluster) -> None:
    container = host.docker("m1", "create", "busybox")
    image = host.docker("m1", "commit", container)

    def actions(version: str) -> set[str]:
        lines = request(host, f"/v{version}/events?since=1&until=0s")[1].splitlines()
        events = map(json.loads, lines)
        return {event["Action"] for event in events if event["Actor"]["ID"] == image}

    assert actions("1.46") - actions("1.45") == {"create"}
    host.docker("m1", "rmi", image)


def test_logs_follow_with_future_since_prints_nothing(host: Cluster) -> None:
    script = "for i in 1 2 3 4 5; do echo $i; sleep 0.2; done"
    host.docker("m1", "run", "-d", "--name", "talker", "busybox", "sh", "-c", script)
    assert host.docker("m1", "logs", "-f", "--since", "2100-01-01T00:00:00Z", "talker") == ""


@pytest.mark.skipif(
    platform.machine() != "x86_64", reason=f"{UNSUPPORTED}: the program is x86 code"
)
def test_static_32_bit_program_runs(host: Cluster, tmp_path: Path) -> None:
    program = tmp_path / "getpid"
    program.write_bytes(system_call_program(20, bits=32))
    program.chmod(0o755)
    done = host.run("m1", "run", "--rm", "-v", f"{program}:/getpid", "busybox", "/getpid")
    assert done.returncode == 0
