"""Manual Docker commands on the containers of services, jobs and overlay networks.

After any command, each slot has one running container, each IP address has one owner, and the
restart policy holds.
"""

import json
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

HOST = "w1"
PORT = 8099
TAKEN = "docker service update --force handled"


@pytest.fixture(scope="module")
def service(cluster: Cluster) -> Iterator[str]:
    """One replica on one host, on an attachable network, with a published port."""
    cluster.docker("m1", "network", "create", "-d", "overlay", "--attachable", "hands")
    cluster.docker("m1", "service", "create", "-d", "--name", "handled", "--network", "hands",
                   "--publish", f"{PORT}:80", "--restart-delay", "100ms",
                   "--constraint", f"node.hostname=={HOST}", "demo/web:1")  # fmt: skip
    cluster.await_running("m1", "handled", 1)
    yield "handled"
    cluster.docker("m1", "service", "rm", "handled")
    eventually(
        lambda: cluster.docker("m1", "network", "rm", "hands", check=False),
        lambda said: "Error" not in said or "not found" in said,
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("does", "refusal", "goes_on"),
    [
        ("restart -t 1 ID", "", True),
        ("pause ID, unpause ID", "", True),
        ("commit ID handled-image, rmi handled-image", "", True),
        ("rename ID another-name", "", True),
        ("update --memory 64m --memory-swap 64m ID", "", True),
        ("update --restart always ID", "--restart-condition any handled", True),
        ("network connect bridge ID, restart -t 1 ID, network disconnect bridge ID", "", True),
        ("network disconnect hands ID", "--network-rm hands handled", True),
        ("start ID", "", True),
        ("stop -t 1 ID", "", False),
        ("kill ID", "", False),
        ("rm -f ID", "", False),
        ("stop -t 1 ID, start ID", TAKEN, False),
        ("kill ID, restart ID", TAKEN, False),
    ],
)
def test_slot_has_one_container_after_manual_commands(
    cluster: Cluster, service: str, does: str, refusal: str, goes_on: bool
) -> None:
    before = container_of(cluster, HOST, service)
    said = [
        cluster.docker(HOST, *words.replace("ID", before).split(), check=False)
        for words in does.split(", ")
    ]
    assert "Error" not in "".join(said[:-1])
    assert refusal in said[-1]
    assert ("Error" in said[-1]) == bool(refusal)
    (after,) = eventually(
        lambda: tuple(cluster.containers_on(HOST, service)),
        lambda found: len(found) == 1 and (found[0] == before) == goes_on,
    )
    cluster.await_running("m1", service, 1)
    eventually(
        lambda: [cluster.get(host, PORT) for host in ("m1", HOST)],
        lambda answers: all(after[:12] in answer for answer in answers),
    )


@pytest.mark.slow
@pytest.mark.parametrize("condition", ["none", "on-failure"])
def test_run_once_task_allows_restart_but_not_start_after_stop(
    cluster: Cluster, condition: str
) -> None:
    cluster.docker("m1", "service", "create", "-d", "--name", "once", "--restart-condition",
                   condition, "--constraint", f"node.hostname=={HOST}", "busybox", "sh", "-c",
                   "trap 'exit 0' TERM; while :; do sleep 1 & wait; done")  # fmt: skip
    cluster.await_running("m1", "once", 1)
    container = container_of(cluster, HOST, "once")
    cluster.docker(HOST, "restart", container)
    assert list(cluster.containers_on(HOST, "once")) == [container]
    assert cluster.running("m1", "once") == 1
    cluster.docker(HOST, "stop", container)
    assert "docker service update --force once" in cluster.docker(
        HOST, "start", container, check=False
    )
    form = "{{.CurrentState}}"
    eventually(
        lambda: cluster.docker("m1", "service", "ps", "once", "--format", form),
        lambda state: state.startswith("Complete"),
    )
    assert not cluster.containers_on(HOST, "once")
    cluster.docker("m1", "service", "update", "-d", "--force", "once")
    cluster.await_running("m1", "once", 1)
    cluster.docker("m1", "service", "rm", "once")


def test_a_restarted_job_completes_once(cluster: Cluster) -> None:
    cluster.docker("m1", "service", "create", "-d", "--name", "count", "--mode",
                   "replicated-job", "--constraint", f"node.hostname=={HOST}", "busybox",
                   "sh", "-c", "test -e /again || { touch /again; sleep 60; }")  # fmt: skip
    (container,) = eventually(
        lambda: list(cluster.containers_on(HOST, "count")), lambda found: len(found) == 1
    )
    written = "until test -e /again; do sleep 0.1; done"
    cluster.docker(HOST, "exec", container, "sh", "-c", written)
    cluster.docker(HOST, "restart", "-t", "0", container)
    form = "{{.CurrentState}} {{.Error}}"
    rows = eventually(
        lambda: cluster.docker("m1", "service", "ps", "count", "--format", form).splitlines(),
        lambda rows: rows[0].startswith("Complete"),
    )
    assert len(rows) == 1
    cluster.docker("m1", "service", "rm", "count")


@pytest.mark.slow
def test_ip_addresses_stay_unique_across_stops_and_restarts(
    cluster: Cluster, service: str
) -> None:
    """A stopped container releases its IP address and restarts with a free one."""
    hosts = {"one": "m1", "two": "w2"}
    for name, host in hosts.items():
        cluster.docker(host, "run", "-d", "--name", name, "--network", "hands", "busybox",
                       "sleep", "1000")  # fmt: skip
    try:
        for words in ("restart -t 0 one", "stop -t 0 one", "restart -t 0 two", "start one",
                      "pause one", "unpause one", "kill two", "start two"):  # fmt: skip
            cluster.docker(hosts[words.split()[-1]], *words.split())
            held = [_addresses(cluster, host, name) for name, host in hosts.items()]
            held.append(_addresses(cluster, HOST, container_of(cluster, HOST, service)))
            every = [address for addresses in held for address in addresses]
            assert len(set(every)) == len(every), f"after {words}: {every}"
    finally:
        for name, host in hosts.items():
            cluster.docker(host, "rm", "-f", name)


def _addresses(cluster: Cluster, host: str, container: str) -> list[str]:
    form = "{{json .NetworkSettings.Networks.hands}}"
    place = json.loads(cluster.docker(host, "inspect", "-f", form, container))
    return [place["IPAddress"]] if place["IPAddress"] else []
