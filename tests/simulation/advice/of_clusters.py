"""The rows for problems of nodes, managers and alerts."""

import asyncio
from datetime import timedelta
from functools import partial
from unittest.mock import patch

from msgspec.structs import replace

from manager.access.settings import Settings
from manager.ca import authority
from manager.ca.authority import ClusterAuthority
from shoal import __version__
from shoal.model.api.problems import ProblemKind as Kind
from shoal.model.changes import Group, Update
from shoal.model.errors import Unavailable
from shoal.model.nodes.release import RELEASE_ENTRY
from tests.advice import Table
from tests.simulation import virtual_time
from tests.simulation.advice.of_apps import on, service
from tests.simulation.advice.user import User
from tests.simulation.virtual_time import BEGIN
from tests.simulation.world import Size

ROWS = Table()
row = ROWS.row
RESTART = "systemctl restart shoal"
THREE_MANAGERS = Size(nodes=3, managers=3)


@row(Kind.HOST_LOST, "host/", RESTART)
async def stopped_agent(user: User):
    user.world.hosts["n2"].kill()
    await asyncio.sleep(60)


@row(Kind.HOST_LOST, "host/", "Power on n2", person="Somebody must switch the host on.")
async def power_cut(user: User):
    await user.deploy(web=service(deploy=on("n2")))
    user.world.lose_power("n2")
    await asyncio.sleep(60)
    return partial(user.world.power_on, "n2")


@row(Kind.NODE_UNREACHABLE, "cut-off/", RESTART)
async def new_client_of_a_node_without_shoal(user: User):
    user.project["volumes"] = {"data": {}}
    db = service(
        deploy=on("n2"), volumes=["data:/data"], labels={"shoal.backup.exclude": "true"}
    )
    await user.deploy(db=db, web=service(deploy=on("n1"), depends_on=["db"]))
    user.world.hosts["n2"].kill()
    await asyncio.sleep(60)
    await user.type("shoal app restart shop/web", may_fail=True)


@row(
    Kind.NODE_UNREACHABLE,
    "old/",
    "shoal cluster upgrade",
    person="Simulated hosts have no package to upgrade.",
)
async def connected_node_of_a_release_that_is_too_old(user: User):
    host = user.world.hosts["n2"]
    host.add_plugin(RELEASE_ENTRY, "0.6.0")  # the last entry counts
    return partial(host.add_plugin, RELEASE_ENTRY, __version__)


@row(Kind.QUORUM_LOST, "quorum", RESTART, size=THREE_MANAGERS)
async def two_of_three_managers_are_down(user: User):
    user.world.lose_power("n2")
    user.world.lose_power("n3")
    await asyncio.sleep(30)


@row(Kind.QUORUM_LOST, "store-writes", RESTART)
async def store_that_takes_no_writes(user: User):
    user.world.etcd.faults.lost_request = 1.0
    user.on_restart = lambda _: setattr(user.world.etcd.faults, "lost_request", 0.0)


@row(Kind.QUORUM_AT_RISK, "quorum", RESTART, size=THREE_MANAGERS)
async def hung_etcd_of_one_of_three_managers(user: User):
    user.manager.kv.reachable = False
    user.routes["/nodes/n1"] = lambda _: (200, {})


@row(Kind.STORE_FILLING, "store", "docker config rm NAME", words={"NAME": "unused"})
async def store_full_of_configs(user: User):
    await user.request("POST", "/configs/create", {"Name": "unused", "Data": "eHh4" * 160_000})
    user.world.etcd.files.quota = int(user.world.etcd.files.size(1) / 0.85)


@row(Kind.DISK_FILLING, "disk/", "shoal node prune n2")
async def disk_full_of_images(user: User):
    def prune(node: str):
        user.report(node, free_disk_bytes=30 << 30)
        return 200, {"SpaceReclaimed": 29 << 30}

    user.report("n2", free_disk_bytes=1 << 30)
    user.routes |= {"/images/prune": prune, "/build/prune": lambda _: (200, {})}


@row(
    Kind.NODE_UNREACHABLE, "unreachable/", "firewall", person="Only a person opens a firewall."
)
async def closed_vxlan_port(user: User):
    user.report("n1", unreachable_nodes=("n2",))
    user.report("n2", unreachable_nodes=("n1",))
    return user.usages.clear


@row(
    Kind.NODE_UNREACHABLE,
    "alert-channel/",
    "shoal alerts test hook",
    person="The receiver is not a part of the cluster.",
)
async def alert_channel_that_fails(user: User):
    user.world.outside.alert_error = Unavailable("status 410")
    await user.type("shoal alerts add webhook http://alerts.test/ --name hook", may_fail=True)
    user.report("n2", free_disk_bytes=1 << 30)
    return partial(setattr, user.world.outside, "alert_error", None)


@row(Kind.CERTIFICATE, "user-certificate/", "shoal access update ada --certificate")
async def expiring_certificate_of_a_user(user: User):
    user.at_end.enter_context(patch.object(Settings, "addresses", lambda *_, **__: ("n1",)))
    await user.type("shoal access add ada --days 8")
    user.at_end.enter_context(patch.object(virtual_time, "BEGIN", BEGIN + timedelta(days=7)))


@row(
    Kind.CERTIFICATE,
    "root-ca",
    "docker swarm ca --rotate",
    person="Simulated agents have no certificates, so they take no part in a rotation.",
)
async def expiring_root_ca(user: User):
    async def use_root(pem: bytes) -> None:
        cluster = replace(user.world.truth.view.cluster(), root_ca=pem.decode())
        await user.manager.commit.commit([Group((Update(cluster),), "CA rotated")])

    with patch.multiple(authority, ROOT_LIFETIME=timedelta(days=20), _EARLIEST_ROOT=BEGIN):
        await use_root(ClusterAuthority.create(BEGIN).roots_pem)
    return partial(use_root, ClusterAuthority.create(BEGIN).roots_pem)
