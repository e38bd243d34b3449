"""A name server on port 53 of a sandbox's host, which that host uses for outside names."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from ipaddress import ip_address

from shoal.common.dns.upstream import HostServers
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.tools import tool

OUTSIDE_NAME, OUTSIDE_ADDRESS = "registry.example.test", "192.0.2.80"


@contextmanager
def name_server_on(host: Cluster) -> Iterator[None]:
    """Answer on every IP address of m1.

    Hosts share the machine's resolv.conf, so m1 gets the IP addresses of its name servers. No
    query leaves the host.
    """
    netns = host.hosts["m1"]["netns"]
    inside = ("ip", "netns", "exec", netns)
    with ExitStack() as stack:
        for server in HostServers()():
            if not ip_address(server).is_loopback:
                ip, words = ("ip", "-n", netns, "address"), (server, "dev", "lo")
                subprocess.run([*ip, "add", *words], check=True)
                stack.callback(
                    subprocess.run, [*ip, "del", *words], check=True, capture_output=True
                )
        answers = (f"--host-record={OUTSIDE_NAME},{OUTSIDE_ADDRESS}", "--address=/#/")
        alone = ("--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts")
        process = stack.enter_context(
            subprocess.Popen([*inside, tool("dnsmasq"), *alone, *answers])
        )
        stack.callback(process.terminate)
        eventually(
            lambda: subprocess.check_output([*inside, "ss", "-Hltn", "sport = 53"]), bool
        )
        yield
