"""Projects with host paths that version 0.2 ran, which checked no path, still run."""

from typing import Any

import pytest

from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.api.node_checks.host_paths import PathKind
from shoal.model.errors import InvalidArgument
from shoal.model.objects import Task
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import ALL, app, bind, hosts, scale, service, waiting

DATA, STICK = "/srv/data", "/dev/ttyUSB0"
AFTER_MAKER = {"maker": {"condition": "service_healthy"}}
PORT = [{"published": "9000", "target": 80, "mode": "host"}]
SEPARATE = "cannot run on one node"


def creates(shop: AppCluster, path: str, kind: PathKind) -> None:
    """Let each task of the service `maker` create a path on its node."""

    def start(task: Task) -> None:
        if task.service_spec.name == "shop_maker":
            shop.node_files.put(path, shop.memory.node(task.node_id).hostname, kind=kind)

    shop.start_fault = start


async def runs(shop: AppCluster, document: dict[str, Any]) -> bool:
    is_placed = not any(change.unplaced for change in (await shop.plan(document)).values())
    return is_placed and (await shop.deploy(document)).succeeded


@simulated
async def test_service_without_replicas_needs_no_device(shop: AppCluster) -> None:
    idle = service(devices=[{"source": STICK}], deploy={"replicas": 0})
    assert await runs(shop, app(web=service(), zigbee=idle))
    assert f"device {STICK} does not exist" in shop.notices
    with pytest.raises(InvalidArgument, match="attach it"):
        await shop.scale(ScaleRequest(replicas={"zigbee": 1}))
    shop.node_files.put(STICK, *ALL, kind=PathKind.DEVICE)
    await scale(shop, "zigbee", 1)
    assert shop.running("zigbee")


@simulated
async def test_periodic_job_needs_no_device_between_its_runs(shop: AppCluster) -> None:
    deploy = {"mode": "replicated-job", "labels": {"shoal.job.schedule": "0 3 * * *"}}
    assert await runs(shop, app(tape=service(devices=[{"source": "/dev/st0"}], deploy=deploy)))


@pytest.mark.slow
@simulated
async def test_service_runs_where_another_creates_its_socket(shop: AppCluster) -> None:
    for directory, name, kind, options in (
        ("/run/app", "app.sock", PathKind.SOCKET, {}),
        ("/srv/php", "fpm.sock", PathKind.SOCKET, {}),
        ("/srv/keys", "key.pem", PathKind.FILE, {"create_host_path": False}),
    ):
        creates(shop, path := f"{directory}/{name}", kind)
        for image in ("app", "app:2"):
            user = service(bind(path, **options), depends_on=AFTER_MAKER, image=image)
            assert await runs(shop, app(maker=service(bind(directory), image=image), web=user))
            assert len(hosts(shop, "maker", "web")) == 1
            assert ("service maker may create" in shop.notices) == (image == "app")


@simulated
async def test_global_services_may_share_a_socket_that_is_yet_to_come(shop: AppCluster) -> None:
    creates(shop, "/run/a/a.sock", PathKind.SOCKET)
    everywhere = {"mode": "global"}
    document = app(
        maker=service(bind("/run/a"), deploy=everywhere),
        agent=service(bind("/run/a/a.sock"), depends_on=AFTER_MAKER, deploy=everywhere),
    )
    assert await runs(shop, document)
    assert hosts(shop, "agent") == set(ALL)


@simulated
async def test_privileged_dependency_may_create_a_device(shop: AppCluster) -> None:
    creates(shop, "/dev/net/tun", PathKind.DEVICE)
    maker, devices = service(privileged=True), [{"source": "/dev/net/tun"}]
    with pytest.raises(InvalidArgument, match="does not exist"):
        await shop.deploy(app(maker=maker, vpn=service(devices=devices)))
    assert await runs(
        shop, app(maker=maker, vpn=service(devices=devices, depends_on=AFTER_MAKER))
    )
    assert len(hosts(shop, "maker", "vpn")) == 1


@simulated
async def test_create_host_path_also_applies_to_a_missing_socket(shop: AppCluster) -> None:
    socket = bind("/run/containerd/containerd.sock", read_only=True, create_host_path=True)
    assert await runs(shop, app(monitor=service(socket)))
    assert "create_host_path makes it a directory" in shop.notices
    shop.node_files.put("/etc/timezone", "m1", kind=PathKind.FILE)
    zone = bind("/etc/timezone", read_only=True, create_host_path=True)
    assert await runs(shop, app(agent=service(zone, deploy={"mode": "global"})))


@simulated
async def test_writers_that_cannot_share_a_node_get_one_each(shop: AppCluster) -> None:
    for number, (settings, with_content, empty, options) in enumerate(
        (
            ({"ports": PORT}, ALL, (), {}),
            ({"cpus": 1.5}, ("m2",), ("w1",), {}),
            ({"ports": PORT}, (), (), {"create_host_path": True}),
        )
    ):
        path, names = f"{DATA}{number}", (f"a{number}", f"b{number}")
        shop.node_files.put(path, *with_content)
        shop.node_files.put(path, *empty, kind=PathKind.EMPTY_DIRECTORY)
        places = []
        for image in ("app", "app:2"):
            stop_first = {"update_config": {"order": "stop-first"}}
            one = service(bind(path, **options), image=image, deploy=stop_first, **settings)
            document = app(**dict.fromkeys(names, one))
            assert (await shop.deploy(document, remove_orphans=True)).succeeded
            assert SEPARATE in shop.notices
            places.append([hosts(shop, name) for name in names])
        assert places[0] == places[1]
        assert len(hosts(shop, *names)) == 2


@simulated
async def test_separate_files_at_one_path_need_consent_once(shop: AppCluster) -> None:
    shop.node_files.put(DATA, *ALL)
    one = service(bind(DATA), ports=PORT)
    (risk,) = await shop.unconfirmed_risks(app(a=one, b=one), confirmed=())
    assert "each node has its own files" in risk.message
    free = service(bind(DATA), ports=PORT, deploy={"labels": {"shoal.volumes.pin": "false"}})
    assert not await shop.risks(app(a=free, b=free))
    await shop.deploy(app(a=one, b=one), confirmed=(risk.kind,))
    assert not await shop.risks(app(a=one, b=one))


@simulated
async def test_writers_of_a_path_on_one_node_are_told_the_label(shop: AppCluster) -> None:
    shop.node_files.put(DATA, "m2")
    one = service(bind(DATA), ports=PORT)
    assert not (await shop.deploy(app(a=one, b=one))).succeeded
    advice = waiting(shop, "a") + waiting(shop, "b")
    assert "shoal.volumes.pin=false" in advice
    assert "rsync" not in advice
    assert SEPARATE in shop.notices
    one["deploy"]["labels"] = {"shoal.volumes.pin": "false"}
    assert await runs(shop, app(a=one, b=one))
    assert SEPARATE not in shop.notices


@simulated
async def test_replicas_that_no_node_can_hold_are_not_pinned(shop: AppCluster) -> None:
    shop.node_files.put(DATA, *ALL)
    assert await runs(shop, app(worker=service(bind(DATA), cpus=1.5, deploy={"replicas": 3})))
    assert hosts(shop, "worker") == set(ALL)
    assert SEPARATE in shop.notices
