"""Random apps on random nodes: whatever the dry run accepts starts next to its data."""

import random
from collections import defaultdict
from functools import partial
from typing import Any

import pytest

from shoal.model.api.node_checks.host_paths import PathKind
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import ALL, app, bind, hosts, loopback, service, volume

_PATHS = ("/srv/a", "/srv/b", "/srv/c")


def random_app(dice: random.Random) -> dict[str, Any]:
    """Return a random app without placement constraints, which could conflict."""
    services: dict[str, Any] = {}
    for number in range(5):
        mounts = [volume(f"v{index}") for index in dice.sample(range(4), dice.randrange(3))]
        if dice.random() < 0.4:
            mounts.append(bind(dice.choice(_PATHS), read_only=dice.random() < 0.4))
        if dice.random() < 0.05:
            mounts.append(bind("/var/run/docker.sock"))
        waits = dice.sample(sorted(services), min(number, dice.randrange(3)))
        services[f"s{number}"] = service(
            *mounts,
            cpus=dice.choice((0, 0, 0.33)),  # a node has room for a start-first update
            ports=loopback(number + 1) if dice.random() < 0.3 else [],
            depends_on={name: {"condition": "service_healthy"} for name in waits},
        )
    return app(**services)


async def deploy_random_app(seed: int, shop: AppCluster) -> None:
    dice = random.Random(seed)
    document, needed = random_app(dice), dice.choice(ALL)
    placement = {"constraints": [f"node.hostname=={needed}"]}
    dice.choice(list(document["services"].values()))["deploy"]["placement"] = placement
    for path in _PATHS:
        shop.node_files.put(
            path, *dice.sample(ALL, dice.randrange(3)), kind=PathKind.EMPTY_DIRECTORY
        )
        shop.node_files.put(path, *dice.choice(([], [needed], [needed, dice.choice(ALL)])))
    assert not any(change.unplaced for change in (await shop.plan(document)).values())
    assert (await shop.deploy(document)).succeeded
    users, written = defaultdict[str, list[str]](list), set()
    for name, spec in document["services"].items():
        for mount in spec["volumes"]:
            users[mount["source"]].append(name)
            written.add("" if mount.get("read_only") else mount["source"])
    homes = {source: hosts(shop, *users[source]) for source in users.keys() & written}
    homes.pop("/var/run/docker.sock", None)
    assert all(len(nodes) == 1 for nodes in homes.values()), homes
    assert not (await shop.deploy(document)).changed
    assert (await shop.deploy(document, force_recreate=True)).succeeded
    assert {source: hosts(shop, *users[source]) for source in homes} == homes


@pytest.mark.slow
@pytest.mark.seeds(5, fresh=20)
def test_services_that_share_data_start_on_one_node(seed: int) -> None:
    simulated(partial(deploy_random_app, seed))()
