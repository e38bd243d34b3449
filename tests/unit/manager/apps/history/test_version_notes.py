"""A version records who made it, and from which commit."""

from pathlib import Path

from manager.apps.api_views.history import history
from manager.apps.history.releases import KEPT_VERSIONS
from manager.apps.history.versions import stored_versions
from shoal.common.engine_http.callers import CALLER, acting_as, encode_caller
from shoal.model.access.api import Role
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.access.records import User
from shoal.model.apps.records import Commit, VersionNote
from shoal.model.changes import Create, Delete
from shoal.model.stack_labels import APP_LABEL
from tests.unit.manager.api.manager_api import manager_api
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated

ANN = Caller(kind=CallerKind.PERSON, name="ann", via="tcp", origin="192.0.2.7", role="admin")
ROOT = Caller(kind=CallerKind.USER, name="root", via="socket", origin="m1")
FIRST, SECOND = Commit(id="a" * 40, message="Add a cart"), Commit(id="b" * 40, is_dirty=True)


def notes(cluster: AppCluster) -> list[tuple[str, Commit | None]]:
    return [(entry.person, entry.commit) for entry in history(cluster.memory, APP)]


@simulated
async def test_rollback_has_its_own_person_and_the_restored_commit(cluster: AppCluster) -> None:
    await cluster.manager.create(User(id=User.id_for("ann"), name="ann", role=Role.ADMIN))
    with acting_as(ANN):
        await cluster.deploy(project(web="one"), commit=FIRST)
        await cluster.deploy(project(web="two"), commit=SECOND)
    with acting_as(ROOT):
        await cluster.deploy(project(web="two"), commit=FIRST)  # changes nothing
        await cluster.rollback()
        await cluster.deploy(project(web={"image": "one", "user": "7"}))
    assert notes(cluster) == [
        ("ann", FIRST),
        ("ann", SECOND),
        ("root@m1", FIRST),
        ("root@m1", None),
    ]


@simulated
async def test_long_commit_message_is_cut_to_a_short_line(cluster: AppCluster) -> None:
    commit = Commit(id="c" * 40, message="\r\n" + "é" * 10**5 + "\r\nbody")
    await cluster.deploy(project(web="one"), commit=commit)
    assert notes(cluster)[0][1].message == "é" * 150 + "..."


@simulated
async def test_notes_are_pruned_with_versions_and_go_with_the_app(cluster: AppCluster) -> None:
    for number in range(KEPT_VERSIONS + 4):
        await cluster.deploy(project(web=f"v{number}"), commit=FIRST)
    assert [commit for _, commit in notes(cluster)] == [FIRST] * KEPT_VERSIONS
    assert len(cluster.memory.all_keyed(VersionNote)) <= KEPT_VERSIONS + 1
    await cluster.remover.remove()
    assert not cluster.memory.all_keyed(VersionNote)


@simulated
async def test_note_left_by_an_older_manager_is_not_shown(cluster: AppCluster) -> None:
    await cluster.deploy(project(web="one"), commit=FIRST)
    (note,) = cluster.memory.all_keyed(VersionNote)
    await cluster.remover.remove()
    await cluster.deploy(project(web="two"), commit=SECOND)
    await cluster.manager.write(*map(Delete, cluster.memory.all_keyed(VersionNote)))
    await cluster.manager.write(Create(note))
    assert stored_versions(cluster.memory, APP)[0].number == 1
    assert notes(cluster) == [("", None)]


async def test_engine_api_changes_name_each_caller_that_succeeded(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):

        async def create(caller: Caller, name: str) -> int:
            spec = {
                "Name": f"shop_{name}",
                "Labels": {APP_LABEL: "shop"},
                "TaskTemplate": {"ContainerSpec": {"Image": "one"}},
            }
            headers = {CALLER: encode_caller(caller)}
            return (await client.ask("POST", "/services/create", spec, headers))[0]

        assert [await create(ANN, "a"), await create(ROOT, "b")] == [201, 201]
        assert await create(ANN, "b") == 409
        await client.ask("DELETE", "/services/shop_a", None, {CALLER: encode_caller(ANN)})
        versions = await client.get("/shoal/v1/apps/shop/history")
        assert [(entry["Person"], entry["Changes"]) for entry in versions] == [
            ("ann", ["a: added"]),
            ("root@m1", ["b: added"]),
            ("ann", ["a: removed"]),
        ]
