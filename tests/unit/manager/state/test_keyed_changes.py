"""Creating, changing and deleting a keyed record, and waiting until memory shows it."""

import pytest
from msgspec.structs import replace

from manager.state.keyed_changes import delete, edit, insert, put
from manager.store.commit import DECISIONS, Commit
from shoal.model.apps.records import ExternalVolumes as Record
from shoal.model.changes import Group
from shoal.model.errors import Unavailable
from shoal.model.objects import EPOCH
from tests.builders import at
from tests.unit.manager.store.simulated_store import elect, simulated_store

pytestmark = pytest.mark.looptime

SHOP = Record(id=Record.id_for("shop"), names=("a",))


async def test_edit_stamps_a_record_only_when_it_changes():
    async with simulated_store() as store:
        view = store.memory
        await store.write(*edit(view, Record, "shop", at(1), names=("a",)))
        assert edit(view, Record, "shop", at(2), names=("a",)) == ()
        assert view.keyed(Record, "shop").updated_at == at(1)
        await store.write(*edit(view, Record, "shop", at(3), names=("b",)))
        found = view.keyed(Record, "shop")
        assert (found.names, found.created_at, found.updated_at) == (("b",), at(1), at(3))


async def test_edit_without_a_time_keeps_timestamps_and_other_fields():
    async with simulated_store() as store:
        view = store.memory
        await store.write(*edit(view, Record, "shop", None, names=("a",)))
        assert view.keyed(Record, "shop").updated_at == EPOCH
        await store.write(*edit(view, Record, "shop", None, updated_at=at(5)))
        assert view.keyed(Record, "shop").names == ("a",)
        await store.write(*edit(view, Record, "shop", None, names=()))
        assert view.keyed(Record, "shop").updated_at == at(5)


async def test_insert_conflicts_with_a_record_that_put_replaces():
    async with simulated_store() as store:
        other = replace(SHOP, names=("b",))
        assert not (await store.write(insert(SHOP))).conflicts
        assert (await store.write(insert(other))).conflicts
        assert not (await store.write(put(store.memory, other))).conflicts
        assert store.memory.keyed(Record, "shop").names == ("b",)


@pytest.mark.parametrize("exists", [False, True])
async def test_changes_conflict_with_a_write_after_their_decision(exists):
    async with simulated_store() as store:
        view = store.memory
        if exists:
            await store.create(SHOP)
        late = (
            put(view, SHOP),
            *edit(view, Record, "shop", None, names=("late",)),
            *delete(view, Record, "shop"),
        )
        assert len(late) == 2 + exists
        await store.write(put(view, replace(SHOP, names=("first",))))
        for change in late:
            assert (await store.write(change)).conflicts
        assert view.keyed(Record, "shop").names == ("first",)


async def test_write_each_shows_all_changes_but_the_conflicting_one():
    async with simulated_store() as store:
        await store.create(SHOP)
        blog = Record(id=Record.id_for("blog"))
        await store.commit.write_each("test", [insert(replace(SHOP, names=())), insert(blog)])
        assert [record.names for record in store.memory.all_keyed(Record)] == [(), ("a",)]


async def test_write_of_no_changes_sends_nothing():
    async with simulated_store() as store:
        before = await store.kv.range(b"any")
        assert not (await store.commit.write([Group(())])).conflicts
        assert (await store.kv.range(b"any")).revision == before.revision


async def test_write_decided_sees_the_write_that_it_conflicted_with():
    async with simulated_store() as store:

        def decide():
            stored = store.memory.keyed(Record, "shop")
            names = (*(stored.names if stored else ()), "b")
            return edit(store.memory, Record, "shop", None, names=names)

        stale = [decide()]
        await store.commit.commit([Group((insert(SHOP),))])
        await store.commit.write_decided("test", lambda: stale.pop() if stale else decide())
        assert store.memory.keyed(Record, "shop").names == ("a", "b")


async def test_write_decided_of_a_replaced_leader_fails():
    async with simulated_store() as store:
        epoch, calls = await elect(store.kv, "other") - 1, []
        commit = Commit(store.kv, store.memory, store.ids, (b"leader", epoch))
        with pytest.raises(Unavailable, match="did not accept a change: test"):
            await commit.write_decided("test", lambda: calls.append(1) or [insert(SHOP)])
        assert len(calls) == DECISIONS
        assert not store.memory.all_keyed(Record)
