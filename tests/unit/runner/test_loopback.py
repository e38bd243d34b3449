"""Tests that run side by side never get the same port."""

import subprocess
import sys
from pathlib import Path

from tests.loopback import free_port


def test_port_goes_neither_to_another_test_nor_to_a_connection() -> None:
    low, high = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    script = "from tests.loopback import free_port; print(free_port())"
    ports = [free_port(), free_port()]
    ports.append(int(subprocess.check_output([sys.executable, "-c", script])))
    assert len(set(ports)) == 3
    assert not [port for port in ports if low <= port <= high]
