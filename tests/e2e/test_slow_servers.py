"""A restore command waits for a server that Shoal does not know, also for a slow one."""

from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.volume_jobs import Bench

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

# Without a network, as in a restore, it computes for 90 s before it listens.
SERVER = """
read now rest </proc/uptime; end=$((${now%.*} + 90))
while [ ! -e /sys/class/net/eth0 -a ${now%.*} -lt $end ]; do read now rest </proc/uptime; done
touch /listening; exec busybox httpd -f -p 8080
"""
LABELS = (
    "--label=shoal.backup.dump=echo rows",
    "--label=shoal.backup.restore=test -e /listening && cat >/v/rows",
)


async def test_restore_waits_for_a_busy_server_and_says_so(cluster: Cluster, tmp_path: Path):
    bench = Bench(cluster, tmp_path)
    try:
        bench.create("slow", "/v", *LABELS, "--stop-signal=KILL", "busybox", "sh", "-c", SERVER)
        await bench.restore(await bench.back_up("slow"), "slow")
        assert bench.inside("slow", "cat /v/rows") == "rows"
        assert bench.steps[0].startswith("Waiting for the server in a temporary ")
    finally:
        bench.clean_up()
