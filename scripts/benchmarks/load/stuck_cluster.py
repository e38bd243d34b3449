"""Print what a pass of the control loop costs in a cluster whose updates are all stuck.

`stuck_updates.py` runs it with the Python of each version, so it uses only what the last
release has too. The pass follows the crash of an unrelated task, whose room any of the updates
may need. It includes the wake rules and all deciders that they wake, but no store.
"""

import json
import sys
import time
from datetime import timedelta
from pathlib import Path
from statistics import median
from typing import Any

from msgspec.structs import replace

import manager

sys.path.insert(0, str(Path(manager.__file__).parents[1]))  # for the same version's `tests`


from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.ids import ServiceID
from shoal.model.spec.service import PortConfig, ServiceSpec, UpdateConfig
from shoal.model.spec.task import Placement
from shoal.model.states import TaskState
from tests import builders
from tests.properties.world import World

_APP = "shop"
_TAKEN_PORT = PortConfig(target_port=80, published_port=80, protocol="tcp", publish_mode="host")


def _reserving(gigabytes: int, number: int = 0) -> dict[str, Any]:
    """Each service gets a reservation of its own, so that no two have the same demand."""
    return {"reserve": builders.make_resources(0, gigabytes * builders.GIB + number)}


def _new_spec(kind: str, number: int) -> ServiceSpec:
    nowhere = Placement(constraints=(f"node.labels.rack=={number}",))
    changes: dict[str, Any] = {
        "constraint": {"placement": nowhere},
        "port": {"ports": (_TAKEN_PORT,)},
    }.get(kind, _reserving(900, number))
    return _spec(kind, number, **{"image": "app:2", **changes})


def _spec(kind: str, number: int, **more: Any) -> ServiceSpec:
    if kind == "memory_start_first":
        more["update"] = UpdateConfig(parallelism=1, order="start-first")
        more["labels"] = {"com.docker.stack.namespace": f"{_APP}{number}"}
    return builders.make_spec(name=f"s{number}", **{**_reserving(1, number), **more})


def _cluster(kind: str, updates: int, nodes: int, passes: int) -> World:
    world = World()
    world.put(builders.make_cluster())
    for number in range(nodes):
        node = builders.make_node(f"n{number}", subnet=f"10.128.{number}.0/24")
        world.put(node)
    proxy = builders.make_spec(name="proxy", replicas=nodes, ports=(_TAKEN_PORT,))
    world.put(builders.make_service("proxy", proxy))
    world.put(builders.make_service("other", builders.make_spec(name="other", replicas=passes)))
    for number in range(updates):
        origin = ProjectOrigin(directory="/srv")
        world.put(AppOrigin(id=AppOrigin.id_for(f"{_APP}{number}"), origin=origin))
        world.put(builders.make_service(f"s{number}", _spec(kind, number)))
    world.settle(timedelta(seconds=30))
    for number in range(updates):
        service = world.tables.service(ServiceID(f"s{number}"))
        assert service is not None  # noqa: S101 - narrows the type
        world.put(replace(service, spec=_new_spec(kind, number), spec_version=2))
    while world.decide():
        pass
    return world


def _pass(world: World, updates: int) -> float:
    task = world.running("other")[0]
    began = time.process_time()
    world.report(task, TaskState.FAILED)
    world.decide()
    used = time.process_time() - began
    pending = len(tuple(world.tables.pending_tasks()))
    if pending != updates or not all(world.running(f"s{n}", 1) for n in range(updates)):
        raise SystemExit("an update is not stuck, or has lost its old task")
    return used * 1000


def main(updates: int, nodes: int, passes: int) -> None:
    figures = {}
    for kind in ("constraint", "memory", "port", "memory_start_first"):
        world = _cluster(kind, updates, nodes, passes)
        figures[kind] = round(median(_pass(world, updates) for _ in range(passes)), 1)
    sys.stdout.write(json.dumps(figures))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
