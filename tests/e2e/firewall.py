"""A firewall on a sandbox host."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.cluster import Cluster


@contextmanager
def firewall(cluster: Cluster, host: str, rule: str) -> Iterator[None]:
    """Apply an nftables rule to a host's incoming traffic."""
    nft = ("ip", "netns", "exec", cluster.hosts[host]["netns"], "nft")
    chain = f"chain input {{ type filter hook input priority 0; {rule}; }}"
    subprocess.run([*nft, f"table inet firewall {{ {chain}; }}"], check=True)
    try:
        yield
    finally:
        subprocess.run([*nft, "delete table inet firewall"], check=True)
