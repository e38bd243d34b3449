"""What `shoal doctor` reports about connectivity to other hosts."""

import subprocess
import sys

import pytest

from shoal.cli.doctor import underlay
from shoal.cli.doctor.finding import Level
from shoal.common.linux import ping

PEER = "192.0.2.2"


def test_lost_full_size_packets_are_a_problem() -> None:
    assert underlay.judge_path(PEER, 1500, answers=True, full=True).level is Level.OK
    lost = underlay.judge_path(PEER, 1500, answers=True, full=False)
    assert lost.level is Level.PROBLEM
    assert "1500 bytes are dropped" in lost.says
    silent = underlay.judge_path(PEER, 1500, answers=False, full=False)
    assert silent.level is Level.WARNING


def test_blocked_vxlan_is_distinguished_from_offline_host() -> None:
    assert underlay.judge_tunnel(PEER, 4789, through=True, plainly=True).level is Level.OK
    closed = underlay.judge_tunnel(PEER, 4789, through=False, plainly=True)
    assert closed.level is Level.PROBLEM
    assert "192.0.2.2 responds, but not through VXLAN (UDP port 4789)" in closed.says
    off = underlay.judge_tunnel(PEER, 4789, through=False, plainly=False)
    assert off.level is Level.WARNING


def test_peer_without_handshake_is_reported() -> None:
    endpoints = {"key1=": "192.0.2.2:51820", "key2=": "192.0.2.3:51821", "key3=": "(none)"}
    last = {"key1=": "1767225600", "key2=": "0"}
    said = list(underlay.judge_handshakes(endpoints, last))
    assert [finding.level for finding in said] == [Level.OK, Level.PROBLEM]
    assert said[1].says.startswith("192.0.2.3 has never completed")
    assert "UDP port 51821" in said[1].helps


@pytest.mark.root
def test_ping_succeeds_on_loopback_and_fails_without_a_reply() -> None:
    assert ping.answers("127.0.0.1", 28)
    assert ping.answers("127.0.0.1", 1500)
    assert not ping.answers("127.0.0.1", 100_000)  # no packet is that long
    silent = "ip link set lo up && echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all"
    probe = "from shoal.common.linux import ping; print(ping.answers('127.0.0.1', 28))"
    command = [
        "unshare",
        "--net",
        "sh",
        "-c",
        f'{silent} && "$0" -c "$1"',
        sys.executable,
        probe,
    ]
    assert subprocess.check_output(command, text=True) == "False\n"
