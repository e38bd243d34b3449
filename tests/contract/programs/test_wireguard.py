"""`wg` and `wireguard-go`: the commands, output and errors that Shoal relies on."""

import os
import shutil
import socket
import sys
from contextlib import closing

import pytest

from agent.network.encryption.wireguard import WireGuard, new_private_key, public_key
from agent.network.netlink import link_requests
from agent.network.netlink.channel import Channel
from shoal.cli.doctor import underlay
from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.common.host.config import HostConfig
from shoal.common.linux.netns import new_namespace
from shoal.model.errors import FailedPrecondition, Internal
from tests.integration.client.ssh_server import write_program
from tests.polling import eventually

pytestmark = pytest.mark.root

# Like the real program, it fails if its socket is deleted before it listens.
SLOW_START = """
import os, socket, sys, time
path = f"/run/wireguard/{sys.argv[-1]}.sock"
os.makedirs("/run/wireguard", exist_ok=True)
with socket.socket(socket.AF_UNIX) as bound:
    bound.bind(path)
    time.sleep(0.5)
    os.unlink(path)
os.execv(sys.argv[1], sys.argv[1:])
"""


def test_device_is_created_although_wireguard_go_is_slow_to_listen(tmp_path, monkeypatch):
    (tmp_path / "slow.py").write_text(SLOW_START)
    command = f'exec {sys.executable} {tmp_path}/slow.py {shutil.which("wireguard-go")} "$@"'
    write_program(tmp_path / "wireguard-go", command)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    name = f"slow{os.getpid()}"
    with new_namespace() as descriptor, closing(Channel()) as channel:
        os.close(descriptor)
        devices = WireGuard(channel)
        try:
            devices.create(name, 1360)
            assert devices.find(name) is not None
        finally:
            devices.delete(name)


CONFIG = HostConfig(instance=f"c{os.getpid() % 10_000}")
ONE, TWO = (f"{CONFIG.link_prefix}-w{number}" for number in (1, 2))
KEYS = {ONE: new_private_key(), TWO: new_private_key()}
PORTS = {ONE: 51001, TWO: 51002}


@pytest.fixture
def devices():
    """Two devices without keys, in a network namespace that the test runs in."""
    with new_namespace() as descriptor, closing(Channel()) as channel:
        os.close(descriptor)
        made = WireGuard(channel)
        try:
            for name in KEYS:
                made.create(name, 1360)
            channel.apply([link_requests.set_up(name) for name in ("lo", *KEYS)])
            yield made
        finally:
            for name in KEYS:
                made.delete(name)


def interface(name):
    return f"[Interface]\nPrivateKey = {KEYS[name]}\nListenPort = {PORTS[name]}\n"


def peer(key, address):
    return f"[Peer]\nPublicKey = {key}\nAllowedIPs = {address}\n"


@pytest.mark.slow
@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_handshake_shows_in_the_state_and_in_doctor(devices, host):
    one, two = (public_key(KEYS[name]) for name in (ONE, TWO))
    assert devices.find(ONE).private_key == ""
    devices.configure(ONE, interface(ONE) + peer(two, "10.0.0.2/32"))
    devices.configure(TWO, interface(TWO) + peer(one, "10.0.0.1/32"))
    idle = devices.find(ONE)
    assert (idle.private_key, idle.port) == (KEYS[ONE], PORTS[ONE])
    assert (idle.peers, idle.handshakes) == ({two: "10.0.0.2/32"}, {two: 0})
    assert (idle.endpoints, idle.keepalives, idle.received) == ({}, set(), {two: 0})

    again = ("peer", two, "remove", "peer", two, "allowed-ips", "10.0.0.2/32")
    path = ("endpoint", f"{host}:{PORTS[TWO]}", "persistent-keepalive", "25")
    devices.set_peers(ONE, (*again, *path))

    learned = eventually(lambda: devices.find(TWO), lambda state: state.handshakes[one])
    assert learned.endpoints == {one: f"{host}:{PORTS[ONE]}"}
    assert learned.received[one] > 0
    assert devices.find(ONE).keepalives == {two}
    findings = underlay.handshakes(CheckedHost(config=CONFIG))
    assert [finding.level for finding in findings] == [Level.OK] * 2


@pytest.mark.slow
def test_peers_change_without_touching_the_others(devices):
    kept, removed, added = (public_key(new_private_key()) for _ in range(3))
    first = interface(ONE) + peer(kept, "10.0.0.2/32")
    devices.configure(ONE, first + peer(removed, "10.0.0.3/32"))
    devices.set_peers(ONE, ("peer", kept, "endpoint", "127.0.0.1:9"))

    devices.change_peers(ONE, peer(added, "10.0.0.4/32"), [removed])
    state = devices.find(ONE)
    assert (state.private_key, state.port) == (KEYS[ONE], PORTS[ONE])
    assert state.peers == {kept: "10.0.0.2/32", added: "10.0.0.4/32"}

    devices.configure(ONE, first)
    state = devices.find(ONE)
    assert (state.peers, state.endpoints) == ({kept: "10.0.0.2/32"}, {kept: "127.0.0.1:9"})


@pytest.mark.slow
def test_used_port_invalid_key_and_missing_device_are_told_apart(devices):
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("", PORTS[ONE]))
        with pytest.raises(FailedPrecondition, match=f"UDP port {PORTS[ONE]}, which another"):
            devices.configure(ONE, interface(ONE))
    with pytest.raises(Internal, match="wg refused the peers"):
        devices.change_peers(TWO, peer("short", "10.0.0.2/32"), [])
    devices.delete(TWO)
    assert devices.find(TWO) is None
