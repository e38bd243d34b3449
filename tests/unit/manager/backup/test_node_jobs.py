"""Which service dumps and loads a volume, and what a node's failures mean to the user."""

import asyncio
import socket
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from manager.agents.connector import AgentConnection
from manager.backup.volumes.dump_services import dump_loader, dump_sources
from manager.backup.volumes.node_jobs import NodeJobs
from manager.dispatcher.assignments.builder import DecryptedSecrets
from manager.store.encryption import Sealer
from shoal.model.api.repositories import RepositoryAccess
from shoal.model.backups.volume_jobs import BackedUp
from shoal.model.container import Mount
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec, TaskSpec
from shoal.model.validate.service import check_service
from shoal.model.volumes.snapshot_content import DumpFormat, SnapshotContent
from tests.builders import make_node, make_service, make_task, tables

NODE = make_node("n1")
POSTGRES = SnapshotContent(format=DumpFormat.POSTGRES, dumped_by="db")
COMMANDS = {"shoal.backup.dump": "export-all", "shoal.backup.restore": "import-all"}


def service(name: str, labels=None, *, read_only: bool = False):
    mount = Mount(type="volume", source="data", target="/data/", read_only=read_only)
    template = TaskSpec(container_spec=ContainerSpec(image="app", mounts=(mount,)))
    return make_service(
        name, ServiceSpec(name=name, labels=labels or {}, task_template=template)
    )


def loader_of(*services, content: SnapshotContent = POSTGRES):
    secrets = DecryptedSecrets({}, lambda _: b"")
    return dump_loader(tables(NODE, *services), NODE, "data", content, secrets)


@pytest.mark.parametrize(
    ("of_task", "command"), [({}, "export-all"), ({"shoal.run.privileged": "true"}, "")]
)
def test_new_dump_command_does_not_run_in_a_task_with_more_rights(of_task, command) -> None:
    task = make_task("t1", service("db", of_task), node="n1")
    (source,) = dump_sources(tables(NODE, service("db", COMMANDS), task), NODE.id, "data")
    assert source.settings.dump == command


def test_dump_is_loaded_by_the_service_of_the_same_name_or_the_only_writer() -> None:
    assert loader_of(service("helper"), service("db")).service == "db"
    renamed = loader_of(service("helper", read_only=True), service("postgres"))
    assert (renamed.service, renamed.path) == ("postgres", "/data")


@pytest.mark.parametrize(
    ("services", "kind", "message"),
    [
        ([], DumpFormat.POSTGRES, "deploy the app first"),
        ([service("a"), service("b")], DumpFormat.POSTGRES, "2 services write to volume data"),
        ([service("db")], DumpFormat.CUSTOM, "give service db the label shoal.backup.restore"),
    ],
)
def test_dump_without_a_service_that_can_load_it_is_refused(services, kind, message) -> None:
    with pytest.raises(FailedPrecondition, match=message):
        loader_of(*services, content=replace(POSTGRES, format=kind))


@pytest.mark.parametrize(
    "tags",
    [{}, {"kind": "dump", "format": "rm -rf /"}, {"kind": "files", "labels": '{"a": 1}'}],
)
def test_snapshot_with_unknown_tags_is_refused(tags) -> None:
    with pytest.raises(FailedPrecondition, match="did not write the snapshot"):
        SnapshotContent.of(tags)


@pytest.mark.parametrize(
    ("labels", "message"),
    [
        ({"shoal.backup.dump": "pg_dump"}, "needs the label shoal.backup.restore"),
        ({"shoal.backup.dump": "TRUE"}, "expected a shell command"),
        ({"shoal.backup.path": "data"}, "such as /data"),
        ({"shoal.backup.timeout": "soon"}, "expected a duration"),
    ],
)
def test_invalid_dump_label_is_refused(labels, message) -> None:
    with pytest.raises(InvalidArgument, match=message):
        check_service(service("db", labels).spec)


class CannedNode:
    """An agent that has sent its whole response, and a repository that grants anything."""

    def __init__(self, status: str, body: bytes) -> None:
        self.record_doubt = AsyncMock()
        self.own, self._far = socket.socketpair()
        self.own.sendall(
            f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
        )

    async def connect(self, _) -> AgentConnection:
        return AgentConnection(*await asyncio.open_connection(sock=self._far))

    @asynccontextmanager
    async def grant(self, *_, **__):
        with self.own:
            yield RepositoryAccess(tunnel="a", token="b", key="c")


@pytest.mark.parametrize(
    ("status", "body", "message"),
    [
        ("200 OK", b'{"Error": "restic is not installed on w1"}\n', "^restic is not installed"),
        ("200 OK", b'{"Step": "saving files"}\n', "ended the job without a result"),
    ],
)
async def test_failure_of_a_node_names_its_cause(status, body, message) -> None:
    node = CannedNode(status, body)
    with pytest.raises(ClusterError, match=message):
        await NodeJobs(tables(NODE), node, Sealer(bytes(32))).back_up(NODE.id, "data", node, {})


@pytest.mark.parametrize(("torn", "kept"), [(0, "0"), (1, "1"), (9, "2")])
async def test_torn_snapshot_is_replaced_by_a_repeated_read(torn: int, kept: str) -> None:
    jobs, repository = NodeJobs(tables(NODE), AsyncMock(), Sealer(bytes(32))), AsyncMock()
    saved = BackedUp(snapshot="", content=SnapshotContent(), size=1, added=1)
    reads = [replace(saved, snapshot=str(n), may_repeat=n < torn) for n in range(9)]
    jobs._save = AsyncMock(side_effect=reads)
    repository.snapshots.return_value = [Mock(id=f"{n}abc") for n in range(9)]
    assert (await jobs.back_up(NODE.id, "data", repository, {})).snapshot == kept
    forgotten = [s.id[0] for call in repository.forget.await_args_list for s in call.args[0]]
    assert forgotten == [str(n) for n in range(int(kept))]


async def test_snapshot_that_lacks_files_gets_a_doubt_so_it_displaces_no_backup() -> None:
    node = CannedNode("200 OK", b'{"Error": "it lacks files", "Incomplete": "0123abcd"}\n')
    with pytest.raises(FailedPrecondition, match="it lacks files"):
        await NodeJobs(tables(NODE), node, Sealer(bytes(32))).back_up(NODE.id, "data", node, {})
    node.record_doubt.assert_awaited_once_with("0123abcd")
