"""Starting `wireguard-go` on a busy machine."""

import os
import shutil
import sys
from contextlib import closing

import pytest

from agent.network.encryption.wireguard import WireGuard
from agent.network.netlink.channel import Channel
from agent.network.netns import new_namespace
from tests.integration.client.ssh_server import write_program

pytestmark = [pytest.mark.root, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]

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
