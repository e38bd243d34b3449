"""Count what packet loss disturbs: changes of the leader, nodes marked down, and new tasks.

Three managers and two workers run 20 tasks. All links drop `--percent` of their packets, in
each direction, for `--seconds`.
"""

import time
from typing import Any

from scripts.benchmarks.failover import REPLICAS, Cluster, node_events
from scripts.benchmarks.tools.host import Host, sandbox, wait_until


def packet_loss(percent: float, seconds: float) -> dict[str, Any]:
    """Return how many leaders, nodes and tasks changed while all links lost packets."""
    with sandbox(3, 2) as hosts:
        cluster, at = Cluster(hosts), hosts[0]
        at.create("many", REPLICAS, "demo/sleep:1")
        wait_until(lambda: at.running("many") == REPLICAS, "all run")
        events, tasks = node_events(at), _task_ids(at)
        cluster.lose_packets(percent)
        time.sleep(seconds)
        cluster.lose_packets(0)
        wait_until(at.serves, "the manager answers")
        events = node_events(at) - events
        return {
            "loss_percent": percent,
            "seconds": seconds,
            "leader_changes": events["lead"],
            "nodes_down": events["down"],
            "new_tasks": len(_task_ids(at) - tasks),
        }


def _task_ids(at: Host) -> set[str]:
    return {task["ID"] for task in at.ask("GET", "/tasks")}
