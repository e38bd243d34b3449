"""Measure throughput and latency between two network namespaces.

Throughput is one TCP stream of iperf3, latency a 32-byte ping-pong over TCP. Both programs are
the machine's own and run in the namespaces.
"""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

PING_PONG = Path(__file__).parents[1] / "load/ping_pong.py"
IPERF_PORT, PING_PORT = 5201, 5202
_START_SECONDS = 10.0


class Sample(msgspec.Struct, frozen=True):
    """The result of one round over one path."""

    gbit_s: float
    p50_us: float
    p99_us: float


def in_namespace_of(pid: int, *words: str) -> list[str]:
    """Return a command that runs in the network namespace of a process."""
    return ["nsenter", f"--net=/proc/{pid}/ns/net", *words]


@contextmanager
def servers(pid: int) -> Iterator[None]:
    """Run both servers, on all addresses of a process's namespace."""
    iperf = in_namespace_of(pid, "iperf3", "-s", "-p", str(IPERF_PORT))
    ping = in_namespace_of(pid, sys.executable, str(PING_PONG), "serve", str(PING_PORT))
    running = [
        subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=sys.stderr)
        for command in (iperf, ping)
    ]
    try:
        _listening(pid, len(running))
        yield
    finally:
        for server in running:
            server.terminate()
        for server in running:
            server.wait()


def _listening(pid: int, count: int) -> None:
    deadline = time.monotonic() + _START_SECONDS
    while True:
        ss = subprocess.run(
            in_namespace_of(
                pid, "ss", "-Htln", f"sport >= {IPERF_PORT} and sport <= {PING_PORT}"
            ),
            check=True,
            capture_output=True,
            text=True,
        )
        if len(ss.stdout.splitlines()) >= count:
            return
        if time.monotonic() > deadline:
            raise SystemExit("the benchmark's servers did not start listening")
        time.sleep(0.05)


def measure(pid: int, target: str, seconds: float) -> Sample:
    """Measure from a process's namespace to an address."""
    stream = subprocess.run(
        in_namespace_of(
            pid, "iperf3", "-J", "-c", target, "-p", str(IPERF_PORT), "-t", f"{seconds:g}"
        ),
        check=False,
        capture_output=True,
        text=True,
        timeout=seconds + 30,
    )
    result = json.loads(stream.stdout)
    if "error" in result:
        raise SystemExit(f"iperf3 to {target}: {result['error']}")
    ping = subprocess.run(
        in_namespace_of(pid, sys.executable, str(PING_PONG), "ask", target, str(PING_PORT)),
        check=True,
        capture_output=True,
        text=True,
        timeout=60,
    )
    p50, p99 = json.loads(ping.stdout)
    return Sample(result["end"]["sum_received"]["bits_per_second"] / 1e9, p50, p99)


def answers(pid: int, target: str) -> bool:
    """Whether an address answers pings from a process's namespace."""
    words = in_namespace_of(pid, "busybox", "ping", "-c", "1", "-W", "1", target)
    done = subprocess.run(words, check=False, stdout=subprocess.DEVNULL)
    return done.returncode == 0


class BareLinks:
    """Links between two namespaces without Shoal, with addresses of their own.

    `here` and `there` are (host's namespace, its address, container's pid). The VXLAN path has
    the same structure as Shoal's: on each host a bridge, a VXLAN device and a veth pair, with
    static entries.
    """

    VNI, PORT, MTU = 7_000_077, 4790, 1450

    def __init__(self, here: tuple[str, str, int], there: tuple[str, str, int]) -> None:
        self._ends = (here, there)

    def veth(self) -> str:
        """Create a veth pair between the two, and return the address of the other end."""
        (_, _, near), (_, _, far) = self._ends
        ip("link", "add", "bnchv0", "netns", str(near), "type", "veth", "peer", "name",
           "bnchv0", "netns", str(far))  # fmt: skip
        for number, pid in enumerate((near, far), 1):
            run(
                in_namespace_of(
                    pid, "ip", "address", "add", f"192.0.2.{number}/24", "dev", "bnchv0"
                )
            )
            run(in_namespace_of(pid, "ip", "link", "set", "bnchv0", "up"))
        return "192.0.2.2"

    def vxlan(self) -> str:
        """Create bridge, VXLAN device and veth pair on each host; return the far address."""
        for number in (0, 1):
            self._vxlan_end(number)
        return "198.51.100.2"

    def _vxlan_end(self, number: int) -> None:
        netns, address, pid = self._ends[number]
        _, remote, _ = self._ends[1 - number]
        mtu = str(self.MTU)
        on = ("-n", netns)
        ip(*on, "link", "add", "bnchb", "type", "bridge", "mcast_snooping", "0")
        ip(*on, "link", "add", "bnchx", "type", "vxlan", "id", str(self.VNI), "local", address,
           "dstport", str(self.PORT), "nolearning")  # fmt: skip
        ip(*on, "link", "add", "bncht", "mtu", mtu, "type", "veth", "peer", "name", "bnchx0",
           "mtu", mtu, "netns", str(pid))  # fmt: skip
        for link in ("bnchx", "bncht"):
            ip(*on, "link", "set", link, "mtu", mtu, "master", "bnchb", "up")
        ip(*on, "link", "set", "bnchb", "mtu", mtu, "up")
        own_mac, peer_mac = (f"02:00:00:00:77:0{1 + end}" for end in (number, 1 - number))
        run(["bridge", *on, "fdb", "add", peer_mac, "dev", "bnchx", "self", "dst", remote])
        run(["bridge", *on, "fdb", "add", peer_mac, "dev", "bnchx", "master", "static"])
        run(in_namespace_of(pid, "ip", "link", "set", "bnchx0", "address", own_mac, "up"))
        own_ip, peer_ip = (f"198.51.100.{1 + end}" for end in (number, 1 - number))
        run(in_namespace_of(pid, "ip", "address", "add", f"{own_ip}/24", "dev", "bnchx0"))
        run(
            in_namespace_of(
                pid, "ip", "neigh", "add", peer_ip, "lladdr", peer_mac, "dev", "bnchx0"
            )
        )

    def remove(self) -> None:
        """Remove the links that exist."""
        (_, _, near), _ = self._ends
        for words in (
            in_namespace_of(near, "ip", "link", "delete", "bnchv0"),
            *(
                ["ip", "-n", netns, "link", "delete", link]
                for netns, _, _ in self._ends
                for link in ("bncht", "bnchx", "bnchb")
            ),
        ):
            with suppress(subprocess.CalledProcessError):
                run(words)


def ip(*words: str) -> None:
    run(["ip", *words])


def run(words: list[str]) -> None:
    """Run a command without output."""
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
