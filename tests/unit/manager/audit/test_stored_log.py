import asyncio
import contextlib
from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.audit.descriptions import Description, describe
from manager.audit.stored_log import TRIM_STEP
from manager.store import keys
from manager.store.kv import Prefix
from shoal.common.engine_http.callers import CALLER, acting_as, encode_caller
from shoal.model.access.audit import KEPT_ENTRIES, Caller, CallerKind, Selection
from shoal.model.changes import Group, Update
from shoal.model.errors import AlreadyExists
from tests.builders import make_service, make_spec, tables
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.api.manager_api import manager_api, running_manager


def person(name: str) -> Caller:
    return Caller(kind=CallerKind.PERSON, name=name)


@pytest.mark.looptime
async def test_entry_is_written_atomically_with_its_change() -> None:
    async with running_manager(clock=VirtualClock()) as made:

        async def create(caller: str) -> None:
            with acting_as(person(caller)), contextlib.suppress(AlreadyExists):
                await made.operations.services.create(make_spec(name=caller))

        async with asyncio.TaskGroup() as group:
            for name in "abbc":
                group.create_task(create(name))
        entries = await made.operations.audit.read(keys.AUDIT, Selection())
        assert sorted(entry.caller.name + entry.name for entry in entries) == ["aa", "bb", "cc"]
        stored = await made.kv.range(Prefix(keys.AUDIT.encode()))
        assert sorted(kv.mod_revision for kv in stored.kvs) == sorted(
            service.version for service in made.memory.services()
        )
        assert not any(key.startswith(keys.AUDIT) for key in made.memory._parts)


@pytest.mark.looptime
async def test_full_store_accepts_removal_and_writes_its_entry_later() -> None:
    async with running_manager() as made:
        log, removals = made.operations.audit, Selection(search="remove")
        await made.operations.services.create(make_spec())
        made.etcd.files.full = {1}
        await made.operations.services.remove("web")
        (entry,) = await log.read(keys.AUDIT, removals)
        made.etcd.files.full = set()
        await log.tidy()
        assert (await made.kv.range(Prefix(keys.AUDIT.encode()))).count == 2
        assert await log.read(keys.AUDIT, removals) == [entry]


@pytest.mark.looptime
async def test_trimming_keeps_newest_entries() -> None:
    async with running_manager(clock=VirtualClock()) as made:
        log, total = made.operations.audit, KEPT_ENTRIES + 5 * TRIM_STEP
        for first in range(0, total, TRIM_STEP):
            await log.write(
                log.records(Description("k", "a", str(first + n)) for n in range(TRIM_STEP))
            )
        await log.tidy()
        kept = await log.read(keys.AUDIT, Selection(limit=total))
        assert [int(entry.name) for entry in kept] == list(reversed(range(total)))[
            :KEPT_ENTRIES
        ]
        between = Selection(since=kept[9].time, until=kept[4].time)
        assert await log.read(keys.AUDIT, between) == kept[5:10]


def test_description_omits_values_that_may_be_secret() -> None:
    old = make_service()
    new = replace(
        old, spec=replace(make_spec(image="app:2", replicas=3), labels={"a": "t0ken"})
    )
    (found,) = describe(tables(old), Group((Update(new),)))
    assert found == (
        "service",
        "update",
        "web",
        "labels, image app:1 -> app:2, replicas 1 -> 3",
    )


async def test_api_filters_entries_and_warns_about_missing_nodes(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (made, client):
        header = {CALLER: encode_caller(person("Zoë\r\nA: b"))}
        await client.ask("POST", "/secrets/create", {"Name": "key", "Data": "dDBrZW4="}, header)
        await made.operations.writer.record("user", "login", "root")
        found = await client.get("/shoal/v1/audit?caller=ZOË")
        (entry,) = found["Entries"]
        assert (entry["Kind"], entry["Name"], entry.get("Detail")) == ("secret", "key", None)
        assert "the actions on w1 are missing" in found["Warnings"][-1]
        assert await client.get("/shoal/v1/timeline") == {"Entries": [entry]}
        assert await client.get("/shoal/v1/timeline?kind=user") == {"Entries": []}
