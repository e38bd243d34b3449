"""Every kind of record is deleted with its service, task, network, node or app."""

import asyncio

import msgspec
import pytest

from manager.orchestration.control_loop.table import TABLE
from manager.state.keyed_kinds import KINDS, Lifetime, Owner, kinds_of, records_of
from manager.store.keys import ROOT
from manager.store.kv import DeleteRange
from shoal.model.changes import Delete
from tests.builders import make_network, make_node, make_service, make_task
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.orchestration.control_loop.test_loop import leading
from tests.unit.manager.store.simulated_store import simulated_store
from tests.upgrade.stored import filled

OWNERS = {
    Owner.SERVICE: ("service", make_service("owner")),
    Owner.TASK: ("task", make_task("owner")),
    Owner.NETWORK: ("network", make_network("owner")),
    Owner.NODE: ("node", make_node("owner")),
}
CUSTOM = {
    "OneOff": "stays until its task has ended, which may still write to the data",
    "Canary": "goes together with its candidate",
    "AnonymousVolumes": "goes together with the claims on its volumes",
    "UnhealthyMember": "goes when its task is no longer wanted, before the task is deleted",
    "OutdatedCopy": "the data stays on the host, which may join again",
    "DiscardedCopy": "is an order to a node, which goes when it is done",
    "AppDockerenv": "it lasts as long as the pins of host paths, whose data it describes",
    "AppPlacement": "pins the next app of this name to its bind mounts",
    "ExternalVolumes": "is written by the removal, for a later one with `--volumes`",
    "RemovedImages": "the next app of this name opens the data with the same images",
    "AppImages": "deployers build or upload images before the app exists",
    "AppRestore": "its result is shown for a while",
    "Migrations": "describes data, which outlives its app",
    "GitGrants": "end with their source",
    "GitSource": "can be added before the app exists, and has its own removal",
    "GitBranch": "goes with its source, which would otherwise deploy the commit again",
    "GitLog": "goes with its branch",
    "GitRiskIDs": "goes with its branch",
    "ReviewSettings": "review apps do not need the app to be deployed",
    "ReviewServices": "is written by the removal of a review app, which needs it to the end",
    "ReviewApp": "tracks the removal of its app, and goes last",
}
OWNED = [k for k in KINDS if k.owner in OWNERS and k.record.__name__ not in CUSTOM]
ONLY_THIS_ROW = [row for row in TABLE if row.name == "owned records"]

each_kind = pytest.mark.parametrize("kind", OWNED, ids=lambda kind: kind.record.__name__)


def sample(kind, owner="owner"):
    fields = filled(msgspec.inspect.type_info(kind.record), 0)
    name = kind.prefix + owner + ("/7" if kind.is_numbered else "")
    return msgspec.convert(fields | {"id": kind.record.id_for(name)}, kind.record)


def test_each_kind_that_its_owner_leaves_behind_has_a_reason():
    kinds = (kinds_of(owner, Lifetime.CUSTOM) for owner in (*OWNERS, Owner.APP))
    assert {kind.record.__name__ for found in kinds for kind in found} == CUSTOM.keys()


@each_kind
@pytest.mark.looptime
async def test_record_lasts_exactly_as_long_as_its_owner(kind):
    async with simulated_store() as store:
        await store.create(OWNERS[kind.owner][1], sample(kind))
        async with leading(store, ONLY_THIS_ROW):
            await asyncio.sleep(1)
            assert store.memory.all_keyed(kind.record)
            await store.write(Delete(store.memory.find("owner")))
            await asyncio.sleep(1)
        assert not store.memory.all_keyed(kind.record)


@each_kind
@pytest.mark.looptime
async def test_new_leader_deletes_a_record_that_an_older_manager_has_left(kind):
    async with simulated_store() as store:
        table, owner = OWNERS[kind.owner]
        await store.create(owner, sample(kind))
        await store.kv.txn((), (DeleteRange(f"{ROOT}{table}/owner".encode()),))
        async with leading(store):
            await asyncio.sleep(1)
        assert not store.memory.all_keyed(kind.record)


@each_kind
@pytest.mark.looptime
async def test_record_that_is_written_after_the_removal_of_its_owner_is_deleted(kind):
    async with simulated_store() as store, leading(store):
        await asyncio.sleep(1)
        await store.create(sample(kind))
        await asyncio.sleep(1)
        assert not store.memory.all_keyed(kind.record)


@simulated
async def test_removal_of_an_app_deletes_each_kind_of_its_records(shop: AppCluster):
    kinds = [
        kind for kind in kinds_of(Owner.APP, *Lifetime) if kind.record.__name__ not in CUSTOM
    ]
    await shop.deploy(project(web="web"))
    sealer, missing = shop.manager.sealer, []
    for kind in kinds:
        if not records_of(shop.memory, [kind], "shop"):
            record = sample(kind, "shop")
            if hasattr(record, "sealed_text"):
                sealed = sealer.seal(b"{}", record.id)
                record = msgspec.structs.replace(record, sealed_text=sealed)
            missing.append(record)
    await shop.manager.create(*missing)
    assert all(records_of(shop.memory, [kind], "shop") for kind in kinds)
    await shop.remover.remove()
    assert records_of(shop.memory, kinds, "shop") == []
