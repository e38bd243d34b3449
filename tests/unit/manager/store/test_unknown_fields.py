"""A manager keeps the fields of a later release when it rewrites a record."""

import pytest
from msgspec import Struct, json
from msgspec.structs import replace

from manager.backup.cluster.snapshot import read_snapshot, take_snapshot, write_records
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from manager.store.memory import _PARTS
from manager.store.unknown_fields import with_unknown_fields
from shoal.model.changes import Update
from tests.unit.manager.api.manager_api import running_manager
from tests.unit.manager.apps.app_cluster import project, simulated
from tests.upgrade import stored


class Inner(Struct, frozen=True, omit_defaults=True, rename="upper"):
    n: int = 0


class Outer(Struct, omit_defaults=True):
    text: str = ""
    one: Inner | None = None
    usual: Inner = Inner()
    by_key: dict[int, Inner] = {}
    items: tuple[Inner, ...] = ()


A, B = {"N": 1, "x": "a"}, {"N": 2, "x": "b"}


@pytest.mark.parametrize(
    ("before", "written", "after"),
    [
        ({"text": "cleared", "x": [None]}, Outer(), {"x": [None]}),
        ({"one": A}, Outer(one=Inner(5)), {"one": A | {"N": 5}}),
        ({"one": A}, Outer(), {}),
        ({"usual": {"x": 1}}, Outer(), {"usual": {"x": 1}}),
        (
            {"by_key": {"1": A, "2": B}},
            Outer(by_key={2: Inner()}),
            {"by_key": {"2": {"x": "b"}}},
        ),
        ({"items": [A, B]}, Outer(items=(Inner(2), Inner(3))), {"items": [B, {"N": 3}]}),
        ({"items": [A]}, Outer(items=(Inner(1), Inner(1))), {"items": [A, {"N": 1}]}),
    ],
)
def test_unknown_fields_follow_their_struct(before, written, after):
    assert json.decode(with_unknown_fields(encode(before), encode(written), Outer)) == after


def test_known_fields_of_every_kind_are_stored_as_written():
    last = {}
    for name, record in stored.write():
        if kind := _PARTS.get(name.removeprefix(stored.STORE)):
            before = encode(last.get(name, json.decode(record)) | {"later": 1})
            last[name] = json.decode(record)
            assert json.decode(with_unknown_fields(before, record, kind)) == last[name] | {
                "later": 1
            }
    assert len(last) == len(_PARTS)


async def read(manager, item):
    return json.decode((await manager.kv.range(keys.object_key(item).encode())).kvs[0].value)


async def add_field(manager, item):
    value = encode(await read(manager, item) | {"later": 1})
    result = await manager.kv.txn((), (Put(keys.object_key(item).encode(), value),))
    await manager.memory.wait_for(result.revision)


@simulated
async def test_deploy_keeps_unknown_fields_of_service_and_task(shop):
    await shop.deploy(project(web="old"))
    assert not any(
        shop.memory.part(keys.object_key(item)).raw for item in shop.memory.objects()
    )
    items = (shop.service("web"), *shop.memory.tasks())
    for item in items:
        await add_field(shop.manager, item)
    assert (await shop.deploy(project(web="new"))).succeeded
    assert [(await read(shop.manager, item)).get("later") for item in items] == [1, 1]


async def test_record_from_a_backup_keeps_unknown_fields_when_rewritten():
    async with running_manager() as old, running_manager() as new:
        node = next(iter(old.memory.nodes()))
        await add_field(old, node)
        snapshot = await read_snapshot(take_snapshot(old.kv, b"", old.clock.now()), 1 << 20)
        await write_records(new.kv, snapshot.records)
        await new.operations.barrier.wait()
        await new.write(Update(replace(new.memory.node(node.id), message="restored")))
        assert (await read(new, node)).items() >= {"later": 1, "message": "restored"}.items()
