"""Groups as transactions: combined, guarded, split by limits, always with a known outcome."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.store.codec import encode
from manager.store.commit import BATCH_OPS, Commit, Outcome, Prepared, fold, merge, send_batches
from manager.store.kv import Compare, ModRevisionIs, Op, OutcomeUnknown, Put, TxnResult
from shoal.model.changes import Create, Delete, Group, Update
from shoal.model.errors import Unavailable
from shoal.model.ids import ConfigID, NodeID, SecretID, ServiceID, TaskID
from shoal.model.objects import (
    Config,
    Endpoint,
    NodeReport,
    NodeSession,
    Secret,
    Service,
    ServiceVersion,
    TaskStatus,
)
from shoal.model.spec.service import PortConfig
from shoal.model.spec.task import ConfigReference, NetworkAttachmentConfig, SecretReference
from shoal.model.states import TaskState as S
from tests.builders import make_network, make_node, make_service, make_spec, make_task
from tests.doubles.simulated_store import Faults
from tests.unit.manager.store.simulated_store import ManagerStore, elect, simulated_store

pytestmark = pytest.mark.looptime


def published(identity: str, name: str, *ports: int) -> Service:
    """Return a service that publishes ports."""
    endpoint = Endpoint(
        ports=tuple(
            PortConfig(protocol="tcp", target_port=80, published_port=p, publish_mode="ingress")
            for p in ports
        )
    )
    return make_service(identity, make_spec(name=name), endpoint=endpoint)


def now_of(made: ManagerStore, identity: str) -> Service:
    found = made.memory.service(ServiceID(identity))
    assert found is not None
    return found


# -- merging -----------------------------------------------------------------------------------


def test_groups_that_share_an_object_are_merged() -> None:
    a, b, c = make_task("a"), make_task("b"), make_task("c")
    a2 = replace(a, desired_state=S.SHUTDOWN)
    merged = merge([Group((Create(a),)), Group((Update(b),)), Group((Update(a2), Update(c)))])
    assert merged == [((0, 2), (Create(a2), Update(c))), ((1,), (Update(b),))]


def test_groups_are_merged_transitively() -> None:
    a, b, c = make_task("a"), make_task("b"), make_task("c")
    groups = [
        Group((Update(a),)),
        Group((Update(b),)),
        Group((Update(c),)),
        Group((Update(b), Update(c))),
        Group((Update(a), Update(b))),
    ]
    ((origins, changes),) = merge(groups)
    assert origins == (0, 1, 2, 3, 4)
    assert [change.object.id for change in changes] == ["a", "b", "c"]


def test_create_then_delete_cancels_out() -> None:
    task = make_task()
    assert fold((Create(task), Update(task), Delete(task))) == ()
    assert fold((Update(task), Delete(task))) == (Delete(task),)


# -- guards ------------------------------------------------------------------------------------


async def test_a_stale_change_conflicts_and_nothing_of_its_group_is_written() -> None:
    async with simulated_store() as made:
        await made.create(make_node("n1"), make_node("n2", subnet="10.128.2.0/24"))
        node = made.memory.node(NodeID("n1"))
        assert node is not None
        fresh = made.memory.node(NodeID("n2"))
        assert fresh is not None
        await made.write(Update(replace(node, message="first")))
        outcome = await made.write_groups(
            [
                Group((Update(replace(node, message="stale")), Create(make_service("s9")))),
                Group((Update(replace(fresh, message="fine")),)),
            ]
        )
        assert outcome.conflicts == {0}
        assert made.memory.service(ServiceID("s9")) is None
        after = made.memory.node(NodeID("n2"))
        assert after is not None
        assert after.message == "fine"


async def test_group_conflicts_if_a_required_object_changed() -> None:
    """The change of the service is in conflict, so what depends on it is not written either."""
    async with simulated_store() as made:
        await made.create(make_service("s1"), make_node("n1"))
        service = made.memory.service(ServiceID("s1"))
        node = made.memory.node(NodeID("n1"))
        assert service is not None
        assert node is not None
        mine = Update(replace(service, pending_delete=True))
        slot = Group((Create(make_task("t1")),), unchanged_objects=("s1",))
        both = await made.write_groups([Group((mine,)), slot, Group((Update(node),))])
        assert both.conflicts == set(), (
            "its own change in the same transaction is none of others"
        )
        present = made.memory.service(ServiceID("s1"))
        assert present is not None
        made.kv.lag = (1.0, 1.0)
        await made.kv.txn((), (Put(b"shoal/service/s1", encode(service)),))
        mine = Update(replace(present, pending_delete=False))
        late = Group((Create(make_task("t2")),), unchanged_objects=("s1",))
        outcome = await made.write_groups([Group((mine,)), late])
        assert outcome.conflicts == {0, 1}
        assert made.memory.task(TaskID("t2")) is None


async def test_group_conflicts_if_a_required_task_status_changed() -> None:
    async with simulated_store() as made:
        await made.create(make_task("t1"), make_task("t2"))
        group = Group((Create(make_task("t3")),), unchanged_statuses=(TaskID("t1"),))
        assert (await made.write_groups([group])).conflicts == set()  # it has reported nothing
        status = TaskStatus(state=S.STARTING)
        heard = await made.kv.txn((), (Put(b"shoal/status/t1", encode(status)),))
        await made.memory.wait_for(heard.revision)
        known = Group((Create(make_task("t4")),), unchanged_statuses=(TaskID("t1"),))
        assert (await made.write_groups([known])).conflicts == set()
        made.kv.lag = (1.0, 1.0)
        status = TaskStatus(state=S.RUNNING)
        await made.kv.txn((), (Put(b"shoal/status/t1", encode(status)),))
        late = Group((Create(make_task("t5")),), unchanged_statuses=(TaskID("t1"),))
        other = Group((Create(make_task("t6")),), unchanged_statuses=(TaskID("t2"),))
        assert (await made.write_groups([late, other])).conflicts == {0}


async def test_only_conflicting_groups_are_reported() -> None:
    async with simulated_store() as made:
        await made.create(*(make_task(f"t{n}") for n in range(0, 8, 3)))
        groups = [Group((Create(make_task(f"t{n}")),)) for n in range(8)]
        assert (await made.write_groups(groups)).conflicts == {0, 3, 6}
        assert len(list(made.memory.tasks())) == 8


async def test_names_and_ports_are_unique() -> None:
    async with simulated_store() as made:
        await made.create(published("s1", "web", 80))
        outcome = await made.write_groups(
            [
                Group((Create(published("s2", "web")),)),
                Group((Create(published("s3", "api", 80)),)),
                Group((Create(published("s4", "api", 81)),)),
            ]
        )
        assert outcome.conflicts == {0, 1}
        keys = await made.keys()
        assert {"shoal/name/service/web", "shoal/port/tcp/80", "shoal/port/tcp/81"} <= set(keys)
        await made.write(Delete(now_of(made, "s1")))
        assert "shoal/name/service/web" not in await made.keys()
        assert "shoal/port/tcp/80" not in await made.keys()


async def test_port_moves_between_services_in_one_commit() -> None:
    """etcd accepts a key once in a transaction, so this takes two."""
    async with simulated_store() as made:
        await made.create(published("s1", "one", 80), published("s2", "two"))
        endpoint = published("x", "x", 80).endpoint
        outcome = await made.write_groups(
            [
                Group((Update(replace(now_of(made, "s1"), endpoint=Endpoint())),)),
                Group((Update(replace(now_of(made, "s2"), endpoint=endpoint)),)),
            ]
        )
        assert not outcome.conflicts
        holder = (await made.kv.range(b"shoal/port/tcp/80")).kvs[0]
        assert holder.value == b"s2"


async def test_name_moves_between_configs_in_one_transaction() -> None:
    old = Config(id=ConfigID("old"), name="page")
    new = Config(id=ConfigID("new"), name="page")
    async with simulated_store() as made:
        await made.create(old)
        assert (await made.write(Create(new))).conflicts == {0}, "the name is taken"
        found = made.memory.config(old.id)
        assert found is not None
        outcome = await made.write(Update(replace(found, replaced=True)), Create(new))
        assert not outcome.conflicts
        holder = (await made.kv.range(b"shoal/name/config/page")).kvs[0]
        assert holder.value == b"new"
        again = Update(replace(found, replaced=True))
        other = Create(Config(id=ConfigID("other"), name="page"))
        assert (await made.write(again, other)).conflicts == {0}, "the old one has changed"


async def test_referenced_objects_must_exist_and_cannot_be_deleted() -> None:
    secret = Secret(id=SecretID("sec"), name="key")
    config = Config(id="con", name="conf")  # type: ignore[arg-type]
    network = make_network("net", name="back")
    refers = make_spec(
        secrets=(SecretReference(secret_id="sec"),), configs=(ConfigReference(config_id="con"),)
    )
    template = replace(refers.task_template, networks=(NetworkAttachmentConfig(target="net"),))
    service = make_service("s1", replace(refers, task_template=template))
    async with simulated_store() as made:
        assert (await made.write(Create(service))).conflicts == {0}
        await made.create(secret, config, network)
        await made.create(service)
        for obj in (made.memory.secret(secret.id), made.memory.network(network.id)):
            assert obj is not None
            assert (await made.write(Delete(obj))).conflicts == {0}
        changed = replace(now_of(made, "s1"), spec=make_spec(), spec_version=2)
        assert not (await made.write(Update(changed))).conflicts
        kept = made.memory.secret(secret.id)
        assert kept is not None
        assert not (await made.write(Delete(kept))).conflicts


async def test_delete_removes_all_keys_of_an_object() -> None:
    async with simulated_store() as made:
        await made.create(make_node("n1", key_digest="d1"), make_task("t1"), make_service("s1"))
        for key, part in {
            "status/t1": TaskStatus(),
            "describe/n1": NodeReport(),
            "session/n1": NodeSession(manager=NodeID("m1"), session="1"),
        }.items():
            await made.kv.txn((), (Put(f"shoal/{key}".encode(), encode(part)),))
        task, node = made.memory.task(TaskID("t1")), made.memory.node(NodeID("n1"))
        version = made.memory.versions_of_service(ServiceID("s1"))
        assert task is not None
        assert node is not None
        assert [stored.number for stored in version] == [1]
        await made.write(Delete(task), Delete(node), Delete(now_of(made, "s1")))
        assert await made.keys() == ["shoal/spec/s1/1"]
        (left,) = made.memory.versions_of_service(ServiceID("s1"))
        assert isinstance(left, ServiceVersion)
        await made.write(Delete(left))
        assert await made.keys() == []


async def test_deposed_leader_writes_nothing() -> None:
    async with simulated_store() as made:
        elected = await elect(made.kv, "me")
        commit = Commit(made.kv, made.memory, made.ids, (b"leader", elected))
        assert not (await commit.commit([Group((Create(make_task("t1")),))])).conflicts
        await elect(made.kv, "me")
        assert not (await commit.commit([Group((Create(make_task("t2")),))])).conflicts
        late = Commit(made.kv, made.memory, made.ids, (b"leader", elected - 1))
        groups = [Group((Create(make_task(f"x{n}")),)) for n in range(3)]
        assert (await late.commit(groups)).conflicts == {0, 1, 2}


# -- limits and interruptions ------------------------------------------------------------------


class Recorder:
    """A store that returns `answers` first, and then always succeeds."""

    def __init__(self, *answers: bool | Exception) -> None:
        self.sent: list[tuple[Op, ...]] = []
        self._answers = list(answers)

    async def __call__(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> TxnResult:
        self.sent.append(ops)
        answer = self._answers.pop(0) if self._answers else True
        if isinstance(answer, Exception):
            raise answer
        return TxnResult(answer, 10 + len(self.sent))


def prepared(position: int, keys: int = 1, size: int = 1) -> Prepared:
    puts: list[Op] = [Put(f"{position}/{n}".encode(), b"x" * size) for n in range(keys)]
    return Prepared((position,), [ModRevisionIs(b"k", 0)], puts)


async def test_groups_are_packed_up_to_the_limits_and_never_split() -> None:
    store = Recorder()
    half = BATCH_OPS // 2
    await send_batches(
        store, (), [prepared(0, half), prepared(1, half), prepared(2, BATCH_OPS + 1)]
    )
    assert [len(ops) for ops in store.sent] == [2 * half, BATCH_OPS + 1]
    store = Recorder()
    await send_batches(store, (), [prepared(n, size=600_000) for n in range(3)])
    assert [len(ops) for ops in store.sent] == [2, 1]


async def test_empty_write_sends_no_transaction() -> None:
    store = Recorder()
    assert (await send_batches(store, (), [])).revision == 0
    assert store.sent == []


async def test_store_error_on_first_transaction_is_raised() -> None:
    with pytest.raises(Unavailable, match="gone"):
        await send_batches(Recorder(Unavailable("gone")), (), [prepared(0)])


async def test_groups_after_a_store_error_are_reported_as_conflicts() -> None:
    """The groups before it are written, so the caller must wait until memory shows them."""
    store = Recorder(True, Unavailable("gone"))
    outcome = await send_batches(store, (), [prepared(n, BATCH_OPS) for n in range(3)])
    assert outcome == Outcome(11, frozenset({1, 2}))


async def test_store_error_while_bisecting_reports_the_rest_as_conflicts() -> None:
    store = Recorder(False, True, Unavailable("gone"))
    outcome = await send_batches(store, (), [prepared(n) for n in range(4)])
    assert outcome.conflicts == {2, 3}


# -- unknown outcomes --------------------------------------------------------------------------


async def test_write_with_hanging_response_is_confirmed() -> None:
    async with simulated_store() as made:
        await made.create(make_task("t0"))
        loop = asyncio.get_running_loop()
        begun = loop.time()
        made.fault_for(0.9, answer=(7.0, 7.0))
        outcome = await made.write(Create(make_task("t1")))
        assert loop.time() - begun < 1.5
        assert not outcome.conflicts
        task = made.memory.task(TaskID("t1"))
        assert task is not None
        assert task.version == outcome.revision


async def test_abandoned_write_never_applies_later() -> None:
    async with simulated_store() as made:
        await made.create(make_task("t0"))
        made.fault_for(0.01, late_request=1.0, late=(3.0, 3.0))
        with pytest.raises(Unavailable) as caught:
            await made.write(Create(make_task("t1")))
        assert not isinstance(caught.value, OutcomeUnknown)
        await asyncio.sleep(5)
        assert made.memory.task(TaskID("t1")) is None


async def test_late_write_counts_if_it_arrives_before_being_abandoned() -> None:
    async with simulated_store() as made:
        await made.create(make_task("t0"))
        made.fault_for(0.9, request=(0.01, 0.01), late=(0.5, 0.5))
        made.fault_for(0.015, late_request=1.0)
        loop = asyncio.get_running_loop()
        loop.call_later(0.015, setattr, made.etcd.faults, "unavailable", 1.0)
        loop.call_later(0.9, setattr, made.etcd.faults, "unavailable", 0.0)
        outcome = await made.write(Create(make_task("t1")))
        assert not outcome.conflicts
        assert made.memory.task(TaskID("t1")) is not None


async def test_write_stays_abandoned_if_the_abort_response_is_lost() -> None:
    async with simulated_store() as made:
        await made.create(make_task("t0"))
        made.fault_for(0.05, lost_request=1.0)
        made.fault_for(0.15, lost_answer=1.0)
        with pytest.raises(Unavailable, match="did not take a write in time"):
            await made.write(Create(make_task("t1")))
        assert made.memory.task(TaskID("t1")) is None


async def test_unknown_outcome_is_raised_for_users_but_leader_keeps_waiting() -> None:
    async with simulated_store() as made:
        await made.create(make_task("t0"))
        elected = await elect(made.kv, "me")
        leads = Commit(made.kv, made.memory, made.ids, (b"leader", elected))
        await leads.commit([Group((Create(make_task("t1")),))])
        made.fault_for(60.0, lost_request=1.0)
        loop = asyncio.get_running_loop()
        begun = loop.time()
        with pytest.raises(OutcomeUnknown, match="no answer within 5 s"):
            await made.commit.commit([Group((Create(make_task("t2")),))])
        assert loop.time() - begun == pytest.approx(5.0)
        with pytest.raises(Unavailable, match="did not take a write in time"):
            await leads.commit([Group((Create(make_task("t3")),))])
        assert loop.time() - begun > 59
        assert made.memory.task(TaskID("t3")) is None


async def test_expired_mutation_lease_is_replaced() -> None:
    async with simulated_store() as made:
        await made.create(make_task("t0"))
        made.etcd.expire(0x694D_0000_0000_0001)
        assert not (await made.write(Create(make_task("t1")))).conflicts
        await asyncio.sleep(700)
        assert not (await made.write(Create(make_task("t2")))).conflicts


async def test_nothing_is_written_if_no_lease_is_granted() -> None:
    async with simulated_store() as made:
        made.etcd.faults = Faults(lost_request=1.0)
        with pytest.raises(Unavailable, match="did not grant a lease"):
            await made.write(Create(make_task("t1")))
        made.etcd.faults = Faults()
        assert made.memory.task(TaskID("t1")) is None


async def test_a_leader_does_not_conflict_with_its_own_earlier_transaction() -> None:
    """A large service fills a transaction, and its slots depend on it being unchanged."""
    async with simulated_store() as store:
        groups = [prepared(number, BATCH_OPS) for number in range(3)]
        for group in groups:
            group.compares[:] = [ModRevisionIs(b"service", 0)]
        for group in (groups[0], groups[2]):
            group.ops.append(Put(b"service", b""))
        outcome = await send_batches(store.kv.txn, [ModRevisionIs(b"leader", 0)], groups)
    assert outcome.conflicts == {2}
