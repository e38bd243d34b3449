"""A limit on the rate of a sandbox's links."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from scripts.benchmarks.tools.host import Host


@contextmanager
def limited_links(hosts: Sequence[Host], rate: str) -> Iterator[None]:
    """Limit what each host sends and receives, inside the sandbox's own namespaces."""
    links = hosts[0].netns.rpartition("-")[0] + "-link"
    devices = [(host.netns, "eth0") for host in hosts]
    devices += [(links, host.netns.rpartition("-")[2]) for host in hosts]
    with ExitStack() as stack:
        for netns, device in devices:
            qdisc = ("dev", device, "root")
            limit = ("tbf", "rate", rate, "burst", "256kb", "latency", "100ms")
            subprocess.run(["tc", "-n", netns, "qdisc", "add", *qdisc, *limit], check=True)
            remove = ["tc", "-n", netns, "qdisc", "del", *qdisc]
            stack.callback(subprocess.run, remove, check=True)
        yield
