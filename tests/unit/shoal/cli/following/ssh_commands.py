"""The rows of the commands that work on hosts over ssh: their steps that wait for a cluster."""

from pathlib import Path
from types import SimpleNamespace

import msgspec
from msgspec.structs import replace

from shoal.cli.apps.progress.display import PlainDisplay
from shoal.cli.backup import after_restore, restore_mesh
from shoal.cli.client.api import Client
from shoal.cli.client.saved_clusters import SavedCluster, edit_clusters
from shoal.cli.cluster import create, enrollment, lost_quorum, recreation, upgrade
from shoal.cli.cluster.from_backup import Backup
from shoal.cli.cluster.nodes import Node
from shoal.cli.cluster.progress import HostProgress
from shoal.cli.migrate import inventory, services
from shoal.cli.migrate.groups import Member
from shoal.cli.migrate.progress import Phase, Progress
from shoal.cli.node import add, repair, replacement
from shoal.model.api.mesh import HostMesh, MeshMembership, MeshPath, MeshStatus
from shoal.model.api.packages import HostPackages
from shoal.model.api.routes import docker_routes as docker
from shoal.model.api.routes import git_routes as git
from shoal.model.api.routes import shoal_routes as api
from shoal.model.backups.recreation import (
    LaterApps,
    LaterDefinition,
    LostDataRestore,
    Origin,
    RecreatedService,
    RecreationStatus,
)
from shoal.model.backups.take_over import TakeOverStatus
from shoal.model.mesh import MeshPeer
from tests.builders import START, make_spec
from tests.unit.shoal.cli.following.waiting_commands import (
    M1,
    TOPOLOGY,
    W1,
    Row,
    formats,
    info_json,
    ingresses,
    node_json,
    restores,
    task_json,
)

PEER = MeshPeer(address="10.0.0.1", public_key="k", is_manager=True)
MEMBERSHIP = MeshMembership(address=PEER.address, topology=replace(TOPOLOGY, peers=(PEER,)))
MESH = HostMesh(membership=MEMBERSHIP, public_key="k", device="wg")
REACHED = replace(MESH, paths=(MeshPath(peer=PEER.address, kind="direct"),))
NO_QUORUM = info_json("", Error="no leader")


def _host(client: Client) -> SimpleNamespace:
    """Stand in for a recruit, a target of an upgrade or a survivor, on which root logs in."""

    async def attempt(*_: object, **__: object) -> SimpleNamespace:
        return SimpleNamespace(status=1)

    ssh = SimpleNamespace(url="ssh://m1", path="")
    return SimpleNamespace(
        name="m1",
        client=client,
        endpoint=ssh,
        host=SimpleNamespace(endpoint=ssh, is_root=True, attempt=attempt),
        facts=SimpleNamespace(hostname="m1", is_running=False),
        state=SimpleNamespace(node_id="m1"),
        is_node=True,
        was_removed=False,
        has_build=True,
        status=None,
    )


def _progress() -> HostProgress:
    return HostProgress(PlainDisplay())


async def _nothing(*_: object, **__: object) -> tuple[()]:
    return ()


async def _create(client: Client) -> None:
    with edit_clusters() as saved:
        saved.clusters = [SavedCluster(name="prod")]
    host = _host(client)
    host.state.control_available = True
    adding = enrollment.Enrollment(SimpleNamespace(), _progress())
    await adding._make_ready(host)
    creation = object.__new__(create._Creation)
    vars(creation).update(_enrollment=adding, _progress=_progress(), _name="prod", _backup=None)
    vars(creation).update(_recruits={"m1": host}, _nodes=[host], _new=[])
    await creation.form({"m1": set()}, 1, [])


async def _add(client: Client) -> None:
    assert not await enrollment._is_copy(client, _host(client))
    await enrollment.Enrollment(SimpleNamespace(), _progress()).finish(
        client, "c", _host(client)
    )
    await add._warn_of_layout(client, {}, {"m1"}, has_mesh=True)


async def _replace(client: Client) -> None:
    lost, new = (msgspec.convert(node, Node) for node in (M1, W1))
    plan = SimpleNamespace(lost=lost, role="manager", recruit=_host(client))
    for step in (replacement._copy_labels, replacement._remove_lost, replacement._take_role):
        await step(client, "c", plan, new, _progress())


async def _recreate(client: Client) -> None:
    facts = SimpleNamespace(cluster_id="c")
    backup = Backup(file="", facts=facts, snapshot=b"", origin=Origin())
    await backup.check_continues(client, "m1")
    apps = recreation.RecreatedApps(client, PlainDisplay())
    await apps.conclude(await apps.run(Origin()), takes_over=True)


async def _upgrade(client: Client) -> None:
    work = upgrade._Upgrade(SimpleNamespace(version="1", digest=""), _progress(), Path(), None)
    work._installer = SimpleNamespace(
        is_installed=bool, deliver=_nothing, switch=_nothing, prune=_nothing
    )
    work._targets, work._clients = [_host(client)], {"m1": client}
    await work._identify(work._targets[0])
    await work.run(client)
    await upgrade._conclude(client, "1", {"m1"}, SimpleNamespace(hosts=(), yes=True))


async def _recover(client: Client) -> None:
    await lost_quorum._force(host := _host(client), [host])
    manager = SimpleNamespace(node_id="m1", name="m1")
    await lost_quorum._bring_back(
        client, SimpleNamespace(kept=manager, others=[manager], promoted=[manager])
    )


async def _restore_cluster(client: Client) -> None:
    await restore_mesh._check_managers_are_lost([client])
    await restore_mesh._wait_for_paths(client, PEER, [restore_mesh._Node(client, MEMBERSHIP)])
    await after_restore.conclude_restore(client)


async def _import(client: Client) -> None:
    old, progress = inventory.Service(id="s", spec=make_spec()), Progress(replicas=1, running=1)
    member = Member(old=old, spec=old.spec, progress=progress, phase=None)
    await services.set_phase(client, [member], Phase.STOPPED)
    await services.wait_until_stopped(client, [old], 300)
    await services.wait_until_running(client, [member], 300)


def _recreation(*, is_ready: bool = False, **awaited: tuple[str, ...]) -> RecreationStatus:
    web = RecreatedService(name="shop_web", app="shop", is_ready=is_ready)
    return RecreationStatus(cluster_id="c", backup_taken_at=START, services=(web,), **awaited)


LEFT_TO_DO = {api.TOKEN_LIST: [], git.SOURCE_LIST: [], api.INGRESS_STATUS: ingresses("running")}
OVER_SSH = [
    Row(
        "cluster create",
        None,
        {
            docker.PING: "OK",
            docker.INFO: (NO_QUORUM, info_json()),
            docker.NODE_INSPECT: (*[node_json("m1", "manager")] * 2, M1),
        },
        "Ready",
        _create,
    ),
    Row(
        "cluster create --from",
        None,
        {
            **LEFT_TO_DO,
            **dict.fromkeys((api.RECREATION_CONTINUE, api.RECREATION_START, api.TAKE_OVER), ""),
            api.RECREATION_STATUS: (
                *[_recreation(awaited_data=("shop",))] * 2,
                *[_recreation()] * 5,
                _recreation(is_ready=True),
            ),
            api.RECREATION_LATER_APPS: LaterApps(apps=("shop",)),
            api.RECREATION_DEFINITION: LaterDefinition(),
            api.RECREATION_RESTORE: LostDataRestore(restore=restores("running")[0]),
            api.APP_RESTORE_STATUS: restores("running", "done"),
            api.TAKE_OVER_STATUS: TakeOverStatus(is_pending=True, paused=("backups",)),
        },
        "This cluster has taken over",
        _recreate,
    ),
    Row(
        "node add",
        None,
        {
            docker.NODE_INSPECT: (W1, *[node_json("m1", "manager")] * 3, M1),
            api.MESH_STATUS: MeshStatus(),
        },
        "Ready",
        _add,
    ),
    Row(
        "node add --replace",
        None,
        {
            docker.NODE_INSPECT: (
                W1,
                W1,
                *[node_json("w1", "manager")] * 2,
                node_json("w1", "manager", is_member=True),
            ),
            docker.NODE_UPDATE: {},
            api.NODE_REMOVE: {},
        },
        "Replaced",
        _replace,
    ),
    Row(
        "cluster upgrade",
        None,
        {
            api.UPGRADE_STATUS: formats(2),
            api.INGRESS_STATUS: ingresses("running"),
            api.HOST_PACKAGE_LIST: tuple(HostPackages(version=v, source="") for v in "001"),
        },
        "All nodes run Shoal 1",
        _upgrade,
    ),
    Row(
        "cluster recover",
        docker.SWARM_INIT,
        {docker.SWARM_INIT: "", docker.INFO: (NO_QUORUM, info_json()), docker.NODE_INSPECT: M1},
        "m1 is a manager again",
        _recover,
    ),
    Row(
        "node repair",
        None,
        {
            docker.INFO: (NO_QUORUM, info_json()),
            api.MESH_TOPOLOGY: MEMBERSHIP.topology,
            api.MESH_HOST_STATUS: REACHED,
        },
        "have a quorum again",
        lambda client: repair._await_quorum(client, [PEER]),
    ),
    Row(
        "restore",
        None,
        {
            **LEFT_TO_DO,
            api.HOST_STATE: ({"manager": "m0"}, {"manager": "m0"}, {}),
            api.MESH_HOST_STATUS: (MESH, MESH, REACHED),
        },
        "that has saved this cluster",
        _restore_cluster,
    ),
    Row(
        "import swarm",
        docker.SERVICE_UPDATE,
        {
            docker.SERVICE_UPDATE: {},
            docker.TASK_LIST: (
                [task_json("running")],
                [],
                [task_json("starting")],
                [task_json("running")],
            ),
        },
        steps=_import,
    ),
]
