"""Changes the version of a sandbox's hosts, and reads what their daemons have logged."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from shoal.common.this_release import OWN_RELEASE
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.upgrade.versions import FIRST, FOURTH, SECOND, THIRD, TODAY, Version

_FAULTS_OF_RELEASES = {
    # a request arrives while the agent stops
    '"TaskGroup <TaskGroup entered> is finished"': (FIRST, SECOND, THIRD, FOURTH),
    # the agent forwards a response to a TLS client that has just disconnected
    "'NoneType' object has no attribute '_write_appdata'": (SECOND,),
}


def restart_with(
    cluster: Cluster, host: str, version: Version, pause_seconds: float = 0
) -> None:
    """Restart a host's daemons with this version, which also runs later `shoal` commands."""
    cluster.sandbox("stop", host)
    time.sleep(pause_seconds)
    start_with(cluster, host, version)


def start_with(cluster: Cluster, host: str, version: Version) -> None:
    cluster.shoal = (str(version.shoal),)
    cluster.sandbox("start", host)
    running = Path(f"/proc/{cluster.pids(host)['host']}/cmdline").read_text()
    assert str(version.shoal) in running.split("\0")


def take(
    cluster: Cluster, host: str, version: Version, manager: str = "m2", pause_seconds: float = 0
) -> None:
    """Do one step of a rolling upgrade or downgrade: restart a host, and wait for its node."""
    restart_with(cluster, host, version, pause_seconds)
    eventually(lambda: cluster.node_state(manager, host), lambda state: state == "Ready")
    assert cluster.call(host, "/version")["Platform"]["Name"] == f"Shoal {version.number}"


def upgrade_directly(
    cluster: Cluster, version: Version = TODAY, hosts: Sequence[str] = ()
) -> None:
    """Stop the daemons on all hosts while the containers run, then start this version on all.

    The managers stop first and start last, so that no leader sees a node go down. `hosts`
    leaves out those that are off, or in no cluster.
    """
    managers = [host for host in hosts or cluster.hosts if host.startswith("m")]
    workers = [host for host in hosts or cluster.hosts if host not in managers]
    for host in (*managers, *workers):
        cluster.sandbox("stop", host)
    with ThreadPoolExecutor() as pool:
        for group in (workers, managers):
            list(pool.map(lambda host: start_with(cluster, host, version), group))
    await_upgraded(cluster, [*managers, *workers])


def await_upgraded(cluster: Cluster, hosts: Sequence[str]) -> None:
    """Wait until these nodes have connected with this version; the first is a manager.

    The store says "ready" also before that, so only their stored descriptions show it.
    """
    entry = msgspec.json.encode(OWN_RELEASE).decode()
    read = (cluster.etcd_directory(hosts[0]), "get", "--prefix", "shoal/describe/")
    eventually(
        lambda: cluster.etcdctl(*read).count(entry),
        len(hosts).__eq__,
        seconds=120,
        ignoring=(AssertionError, FileNotFoundError),  # etcd is not serving yet
    )
    eventually(lambda: {cluster.node_state(hosts[0], host) for host in hosts}, {"Ready"}.__eq__)


def await_connected(cluster: Cluster, manager: str) -> None:
    """Wait until every node answers a manager's requests."""
    eventually(
        lambda: cluster.call(manager, "/shoal/v1/upgrade"),
        lambda status: status and all(node["version"] for node in status["nodes"]),
    )


def check_names_both_ways(refusal: str) -> None:
    said = " ".join(refusal.split())
    assert "upgrade all nodes to 0.8 first" in said
    assert "stop Shoal on all hosts" in said


def logged(cluster: Cluster, text: str) -> list[str]:
    """Return the log lines of all hosts' daemons that contain this text."""
    return [
        line
        for host in cluster.hosts
        for line in cluster.log(host).splitlines()
        if text in line
    ]


def _with_earlier_lines(cluster: Cluster, lines: list[str]) -> Iterator[str]:
    """The cause of a daemon's exit, such as a traceback, precedes the supervisor's line."""
    for host in cluster.hosts:
        log = cluster.log(host).splitlines()
        ends = [index for index, line in enumerate(log) if line in lines]
        for index, line in enumerate(log):
            if any(0 <= end - index < 80 for end in ends):
                yield f"{host}: {line}"


def _is_known_fault_of_a_release(line: str) -> bool:
    """Whether the exception is known, and its traceback has a file of an affected release."""
    return any(
        text in line and any(f"/{commit}-" in line for commit in commits)
        for text, commits in _FAULTS_OF_RELEASES.items()
    )


def check_no_daemon_failed(cluster: Cluster) -> None:
    failures = logged(cluster, '"exception"') + logged(cluster, '"cause": "exit status 1"')
    # gRPC may also log a session that is cancelled when its manager stops
    unexpected = [line for line in failures if "CancelledError" not in line]
    unexpected = [line for line in unexpected if not _is_known_fault_of_a_release(line)]
    assert not unexpected, "\n".join(_with_earlier_lines(cluster, unexpected))
