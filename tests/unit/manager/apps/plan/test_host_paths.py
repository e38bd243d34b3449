"""Absolute binds are found or created, and writable ones pin their services."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from manager.orchestration.scheduler.path_pins import leave_step, pins_of
from manager.volumes.moves import new_hold
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.node_checks.host_paths import PathKind, PathState
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.apps.placement import AppPlacement
from shoal.model.errors import (
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
)
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated
from tests.unit.manager.apps.placed_apps import (
    ALL,
    app,
    bind,
    forget_placement,
    hosts,
    scale,
    service,
    set_availability,
    volume,
    waiting,
    with_advice,
)

DATA = "/srv/data"
DATABASE = app(db=service(bind(DATA)))
EMPTY = PathKind.EMPTY_DIRECTORY


async def refusal(shop: AppCluster, document: dict[str, Any]) -> str:
    """Return the error, which must be the same for the dry run and the deploy."""
    with pytest.raises(InvalidArgument) as planned:
        await shop.plan(document)
    with pytest.raises(InvalidArgument) as deployed:
        await shop.deploy(document)
    assert str(planned.value) == str(deployed.value)
    return str(deployed.value)


@simulated
async def test_missing_path_is_created_once_for_all_users(shop: AppCluster) -> None:
    document = app(
        writer=service(bind(DATA), deploy={"replicas": 2}),
        reader=service(bind(f"{DATA}/", read_only=True)),
        below=service(bind(f"{DATA}/logs", read_only=True)),
        above=service(bind("/srv", read_only=True)),
    )
    shop.node_files.put("/srv", *ALL)
    assert not any(change.unplaced for change in (await shop.plan(document)).values())
    assert (await shop.deploy(document)).succeeded
    assert hosts(shop, *document["services"]) == shop.node_files.hosts_with(DATA) == {"w1"}
    assert f"services reader, writer: {DATA} is created on w1; the services are" in shop.notices
    assert not (await shop.deploy(document)).changed
    assert not shop.notices


@simulated
async def test_task_is_scheduled_on_the_node_with_the_path(shop: AppCluster) -> None:
    kinds = (PathKind.DIRECTORY, EMPTY, PathKind.FILE, PathKind.SOCKET)
    services = {"device": service(devices=[{"source": "/dev/ttyUSB0"}])}
    shop.node_files.put("/dev/ttyUSB0", "m2", kind=PathKind.DEVICE)
    for number, kind in enumerate(kinds):
        for mode in ("ro", "rw"):
            shop.node_files.put(path := f"/srv/{mode}{number}", "m2", kind=kind)
            services[f"{mode}{number}"] = service(bind(path, read_only=mode == "ro"))
    assert (await shop.deploy(app(**services))).succeeded
    assert hosts(shop, *services) == {"m2"}


@simulated
async def test_placement_prefers_node_with_content_then_deploy_node(
    shop: AppCluster,
) -> None:
    shop.node_files.put("/srv/a", "m1", "w1", kind=EMPTY)
    shop.node_files.put("/srv/a", "m2")
    shop.node_files.put("/srv/b", *ALL)
    await shop.deploy(app(a=service(bind("/srv/a")), b=service(bind("/srv/b"))))
    assert (hosts(shop, "a"), hosts(shop, "b")) == ({"m2"}, {"m1"})
    assert "It also exists on m2, w1; to use that, name" in shop.notices


@simulated
async def test_paths_that_cannot_be_provided_are_refused(shop: AppCluster) -> None:
    files = shop.node_files
    files.put("/srv/one", "m1")
    files.put("/srv/other", "w1")
    files.put("/srv/file", "m1", kind=PathKind.FILE)
    for host in ALL:
        files.states[host]["/ro/a"] = PathState(kind=PathKind.MISSING, error="/ro is read-only")
    for expected, spec in {
        "on m1, m2, w1, and create_host_path is false": service(
            bind(DATA, create_host_path=False)
        ),
        "cannot be created (/ro is read-only)": service(bind("/ro/a")),
        "must not take the place of a file or socket": service(bind("/run/app.sock")),
        "or choose m1 with": service(bind("/srv/file"), deploy={"mode": "global"}),
        "device /dev/ttyUSB0 does not exist": service(devices=[{"source": "/dev/ttyUSB0"}]),
        "(/srv/one on m1; /srv/other on w1)": service(bind("/srv/one"), bind("/srv/other")),
    }.items():
        assert expected in await refusal(shop, app(db=spec))
    assert not shop.images()


@simulated
async def test_path_is_not_created_while_unreachable_node_may_have_it(shop: AppCluster) -> None:
    shop.node_files.silent = {"m2"}
    assert "m2 could not be checked (it does not respond)" in await refusal(shop, DATABASE)
    assert (await shop.deploy(app(db=service(bind(DATA), on="w1")))).succeeded
    assert "is created on w1" in shop.notices
    assert "m2 could not be checked" in shop.notices


@simulated
async def test_pin_persists_when_other_nodes_get_the_path(shop: AppCluster) -> None:
    await shop.deploy(DATABASE)
    shop.node_files.put(DATA, "m1", "m2")
    for step in (
        app(db=service(bind(DATA), image="app:2")),
        app(db=service(bind(DATA), deploy={"replicas": 0})),
        app(db=service(bind("/srv/other"), deploy={"replicas": 1})),
    ):
        assert (await shop.deploy(step)).succeeded
    assert (await shop.rollback(1)).succeeded
    assert hosts(shop, "db") == {"w1"}
    await shop.remover.remove()
    await shop.deploy(app(renamed=service(bind(DATA))))
    assert hosts(shop, "renamed") == {"w1"}


@simulated
async def test_edit_suggested_by_pending_task_moves_the_pin(shop: AppCluster) -> None:
    await shop.deploy(DATABASE)
    await set_availability(shop, "w1", "drain")
    assert f"waits for host path {DATA} on w1 (node is drained)" in waiting(shop, "db")
    assert "without the data on w1" in waiting(shop, "db")
    assert (await shop.plan(DATABASE))["db"].unplaced == 1
    assert (await shop.deploy(with_advice(DATABASE, "db", waiting(shop, "db"), "m2"))).succeeded
    assert shop.running("db")
    assert hosts(shop, "db") == {"m2"}
    await set_availability(shop, "w1", "active")
    await shop.deploy(app(db=service(bind(DATA), image="app:2")))
    assert hosts(shop, "db") == {"m2"}


@simulated
async def test_constraint_needs_the_abandon_label_to_leave_the_data(shop: AppCluster) -> None:
    await shop.deploy(DATABASE)
    shop.node_files.put(DATA, "w1", "m2")
    moved = service(bind(DATA), on="m2")
    assert "shoal.volumes.abandon=w1" in await refusal(shop, app(db=moved))
    moved["deploy"]["labels"] = {"shoal.volumes.abandon": "w1"}
    assert (await shop.deploy(app(db=moved))).succeeded
    assert (await shop.deploy(DATABASE, force_recreate=True)).succeeded
    assert hosts(shop, "db") == {"m2"}


@simulated
async def test_path_and_volume_on_different_nodes_are_refused(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(volume("v"))))
    shop.node_files.put(DATA, "m2")
    text = await refusal(shop, app(db=service(volume("v"), bind(DATA))))
    assert f"{DATA} on m2; volume shop_v on w1" in text


@simulated
async def test_recreated_service_waits_until_the_old_task_has_stopped(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(bind(DATA), image="lingering")))
    await shop.manager.operations.services.remove(shop.service("db").id)
    await shop.deploy(DATABASE, timeout=20)
    assert f"to stop using host path {DATA}" in waiting(shop, "db")


@simulated
async def test_pin_follows_a_directory_that_the_user_has_moved(shop: AppCluster) -> None:
    await shop.deploy(DATABASE)
    await shop.deploy(app(db=service(bind(DATA), deploy={"replicas": 0})))
    del shop.node_files.states["w1"][DATA]
    shop.node_files.put(DATA, "m2")
    await shop.deploy(app(db=service(bind(DATA), deploy={"replicas": 1})))
    assert hosts(shop, "db") == {"m2"}
    assert "exists on m2; the service is pinned to that node, no longer to w1" in shop.notices


@simulated
async def test_rollback_does_not_pin_a_docker_stack(shop: AppCluster) -> None:
    await shop.deploy(DATABASE)
    await shop.deploy(app(db=service(bind(DATA), image="app:2")))
    await forget_placement(shop)
    shop.node_files.put(DATA, *ALL)
    assert (await shop.rollback()).succeeded
    await set_availability(shop, min(hosts(shop, "db")), "drain")
    assert shop.running("db")


@simulated
async def test_volume_move_does_not_strand_a_pinned_service(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(bind(DATA), volume("v"))))
    request = HoldRequest(volumes=("shop_v",), source="w1", target="m2")
    with pytest.raises(FailedPrecondition, match=f"pinned by the host path {DATA}"):
        new_hold(shop.memory, request, "move", shop.manager.clock.now())


@simulated
async def test_pinned_replicas_are_not_rebalanced(shop: AppCluster) -> None:
    deploy = {"replicas": 3, "labels": {"shoal.rebalance": "true"}}
    await shop.deploy(app(db=service(bind(DATA), deploy=deploy)))
    before = shop.running("db")
    await asyncio.sleep(120)
    assert shop.running("db") == before


@simulated
async def test_suggested_edit_works_while_service_is_scaled_to_zero(
    shop: AppCluster,
) -> None:
    await shop.deploy(DATABASE)
    shop.node_files.put(DATA, "w1", "m2")
    await shop.deploy(app(db=service(bind(DATA), deploy={"replicas": 0})))
    (pin,) = pins_of(shop.memory, shop.service("db").spec)
    step = leave_step(shop.memory, shop.service("db").spec, pin)
    await shop.deploy(with_advice(DATABASE, "db", step.text, "m2"))
    await scale(shop, "db", 1)
    await shop.deploy(DATABASE, force_recreate=True)
    assert hosts(shop, "db") == {"m2"}


@simulated
async def test_read_only_shared_and_per_node_binds_do_not_pin(shop: AppCluster) -> None:
    files = shop.node_files
    files.put("/srv/ro", *ALL)
    files.put("/srv/sock", *ALL, kind=PathKind.SOCKET)
    files.put("/etc/localtime", *ALL, kind=PathKind.FILE)
    for host in ("m1", "w1"):
        files.states[host]["/nfs"] = PathState(kind=PathKind.DIRECTORY, is_on_network=True)
    files.put("/nfs", "m2", kind=EMPTY)
    three = {"replicas": 3}
    document = app(
        ro=service(bind("/srv/ro", read_only=True), deploy=three),
        empty=service(bind("/srv/missing", read_only=True), deploy=three),
        sock=service(bind("/srv/sock"), deploy=three),
        system=service(bind("/etc/localtime"), bind("/etc/timezone"), deploy=three),
        cache=service(
            bind("/srv/c"), deploy=three | {"labels": {"shoal.volumes.pin": "false"}}
        ),
        agent=service(bind("/srv/g"), deploy={"mode": "global"}),
        apart=service(
            bind("/srv/s"), deploy=three | {"placement": {"max_replicas_per_node": 1}}
        ),
        nfs=service(bind("/nfs"), deploy=three),
    )
    for _ in range(2):
        assert (await shop.deploy(document, force_recreate=True)).succeeded
        found = {name: hosts(shop, name) for name in document["services"]}
        assert found.pop("nfs") == {"m1", "w1"}
        assert all(len(nodes) > 1 for nodes in found.values()), found
    await set_availability(shop, "w1", "drain")
    assert not any(waiting(shop, name) for name in document["services"].keys() - {"apart"})


@simulated
async def test_app_of_version_0_2_is_pinned_where_it_runs(shop: AppCluster) -> None:
    shop.node_files.put(DATA, *ALL)
    shop.node_files.put("/srv/web", *ALL)
    spread = {"replicas": 3, "labels": {"shoal.volumes.pin": "false"}}
    await shop.deploy(
        app(
            db=service(bind(DATA), on="m2"),
            reader=service(bind(DATA, read_only=True), on="w1"),
            web=service(bind("/srv/web"), deploy=spread),
        )
    )
    await forget_placement(shop)
    document = app(
        db=service(bind(DATA)),
        reader=service(bind(DATA, read_only=True)),
        web=service(bind("/srv/web"), deploy={"replicas": 3}),
    )
    before = [shop.running(name) for name in document["services"]]
    assert (await shop.deploy(document)).succeeded
    assert [shop.running(name) for name in document["services"]] == before
    assert "these services see other files: reader (already runs on w1)" in shop.notices
    await set_availability(shop, "m2", "drain")
    assert waiting(shop, "db")
    assert not waiting(shop, "web")


@simulated
async def test_deployer_cannot_probe_host_paths(shop: AppCluster) -> None:
    deployer = Caller(kind=CallerKind.PERSON, name="ci", role="deployer")
    with acting_as(deployer), pytest.raises(PermissionDenied, match="host mount /srv/data"):
        await shop.plan(DATABASE)
    assert shop.node_files.requests == 0


@simulated
async def test_placement_record_without_pins_is_removed_with_the_app(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(volume("v"))))
    assert shop.memory.keyed(AppPlacement, APP) is not None
    await shop.remover.remove()
    await asyncio.sleep(1)
    assert shop.memory.keyed(AppPlacement, APP) is None


@simulated
async def test_deploy_warns_of_an_unmounted_share_and_does_not_pin_its_path(
    shop: AppCluster,
) -> None:
    mounted = PathState(kind=PathKind.DIRECTORY, is_on_network=True)
    shop.node_files.states["m1"]["/nfs/a"] = mounted
    shop.node_files.states["w1"]["/nfs/a"] = replace(mounted, missing_share="/nfs")
    await shop.deploy(app(web=service(bind("/nfs/a"))))
    assert "/nfs/a is in /nfs, which is not mounted on w1. Tasks" in shop.notices
    assert "pinned" not in shop.notices
