"""Measure how many DNS queries per second the agent of one host answers.

Several containers send queries at once, for the names of all services on their network. They
run on the same machine and need processor time too. So the result also has the agent's
processor time per query.
"""

import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.host import one_host, wait_until
from scripts.benchmarks.tools.network_paths import in_namespace_of
from scripts.benchmarks.tools.processor_time import processor_seconds

IMAGE = "demo/sleep:1"
NETWORK = "bench"
DNS_CLIENT = Path(__file__).parent / "load/dns_client.py"
FLOWS = 4
TARGET_RATE = 2000.0
"""Queries per second that a host should answer; `ratio` is the result relative to it."""


def names(services: int, askers: int, seconds: float) -> dict[str, Any]:
    """Return queries per second, and their times."""
    with one_host() as host:
        room = {"Config": [{"Subnet": "10.60.0.0/16"}]}
        network = {"Name": NETWORK, "Driver": "overlay", "IPAM": room}
        host.ask("POST", "/networks/create", network)
        asked = [f"s{number}" for number in range(services)]
        for name in asked:
            template = {
                "ContainerSpec": {"Image": IMAGE},
                "Networks": [{"Target": NETWORK}],
            }
            host.create(name, 1, IMAGE, TaskTemplate=template)
        for name in asked:
            wait_until(lambda name=name: host.running(name) == 1, f"{name} runs")  # type: ignore[misc]
        agent = host.pids()["agent"]
        before, began = processor_seconds(agent), time.monotonic()
        result = _run_clients(host.container_pids()[:askers], asked, seconds)
        spent, took = processor_seconds(agent) - before, time.monotonic() - began
    answered = sum(client["answered"] for client in result)
    return {
        "services": services,
        "askers": askers,
        "answered_a_second": round(answered / seconds, 1),
        "ratio": round(answered / seconds / TARGET_RATE, 2),
        "failed": sum(client["failed"] for client in result),
        "p50_us": max(client["p50_us"] for client in result),
        "p99_us": max(client["p99_us"] for client in result),
        "agent_us_a_query": round(spent * 1e6 / answered, 1),
        "agent_percent": round(100 * spent / took, 1),
    }


def _run_clients(pids: list[int], names_: list[str], seconds: float) -> list[dict[str, Any]]:
    words = [sys.executable, str(DNS_CLIENT), str(seconds), str(FLOWS), *names_]
    running = [
        subprocess.Popen(in_namespace_of(pid, *words), stdout=subprocess.PIPE, text=True)
        for pid in pids
    ]
    result = [process.communicate()[0] for process in running]
    if any(process.returncode for process in running):
        raise SystemExit("a DNS client failed")
    return [json.loads(output) for output in result]
