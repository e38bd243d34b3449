"""Every command that waits gets a change of leader at each of its requests."""

import ast
import asyncio
import functools
import gzip
import json
import re
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from shoal.cli import __main__ as cli
from shoal.cli.backup import files, restore_mesh
from shoal.cli.client import command
from shoal.cli.client.api import Client
from shoal.cli.cluster import upgrade
from shoal.cli.volumes import command as volume
from shoal.common.clock import monotonic
from shoal.common.engine_http import unix_client
from shoal.model.api.routes import docker_routes as docker
from shoal.model.api.routes import shoal_routes as api
from tests.simulation.virtual_time import VirtualLoop, run_virtually
from tests.unit.shoal.cli.following import (
    slow_copies,
    ssh_commands,
    volume_commands,
    waiting_commands,
)
from tests.unit.shoal.cli.following.scripted_manager import Fault, Lines, ScriptedManager, Seen
from tests.unit.shoal.cli.following.waiting_commands import ANY_COMMAND, Row

ROWS = [
    *waiting_commands.ROWS,
    *volume_commands.VOLUMES,
    *ssh_commands.OVER_SSH,
    *slow_copies.ROWS,
]
CLI = Path(cli.__file__).parent
REPEATABLE = {
    *(api.APP_STOP, api.APP_START, api.NODE_SET_AVAILABILITY, api.TAKE_OVER),  # set a state
    *(api.CANARY_PROMOTE, api.CANARY_ABORT, docker.NODE_UPDATE),  # name a version
    *(api.HOLD_RENEW, api.DEFINITION_RESTORE_FOLLOW),  # change nothing that lasts
    api.HOLD_START,  # once for each hold
    api.SERVICE_VERIFY,  # only watches
    *(api.RECREATION_CONTINUE, api.RECREATION_START),  # these four do only what is missing
    *(api.RECREATION_DEFINITION, api.RECREATION_RESTORE),
}
"""Writes without a request ID that are safe to send twice."""
TRANSFERS = {
    api.VOLUME_BACKUP,
    api.VOLUME_RESTORE,
    api.VOLUME_USE,
    api.VOLUME_MOVE_PASS,
}
"""A node carries these out, and none is repeated: the command fails, and ends its hold."""


@pytest.fixture
def shoal(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    """Return a function that runs a row, and returns exit status, output and manager."""

    async def write_file(_arguments: object, chunks: AsyncIterator[bytes], _size: int) -> None:
        assert [chunk async for chunk in chunks]

    async def saved() -> AsyncIterator[bytes]:
        yield gzip.compress(b"files")

    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text("services: {web: {image: web}}")
    for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME", "DOCKER_CONFIG"):
        monkeypatch.setenv(name, str(tmp_path / "home"))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/manager.sock")
    monkeypatch.setenv(files.PASSPHRASE, "a long passphrase")
    # Backup files need threads, which virtual time lacks, and a slow key derivation.
    monkeypatch.setattr(volume, "encrypt", lambda chunks, _: chunks)
    monkeypatch.setattr(files, "write_file", write_file)
    monkeypatch.setattr(files, "file_size", lambda _: asyncio.sleep(0, 0))
    monkeypatch.setattr(files, "open_file", lambda _: nullcontext(files.ChunkReader(saved())))
    monkeypatch.setattr(cli, "_load", functools.cache(cli._load))
    monkeypatch.setattr(command, "open_socket", lambda _: SimpleNamespace(close=lambda: None))
    monkeypatch.setattr(VirtualLoop, "add_signal_handler", lambda *_: None)

    def run(row: Row, *election: object) -> tuple[int, str, ScriptedManager]:
        manager = ScriptedManager({**ANY_COMMAND, **row.script}, *election)

        async def watched(main) -> int:
            manager.command = asyncio.current_task()
            return await main

        async def steps() -> int:
            async with aclosing(Client("m1", "manager.sock")) as client:
                await row.steps(client)
            return 0

        monkeypatch.setattr(unix_client, "open_unix_streams", manager.connect)
        monkeypatch.setattr(asyncio, "run", lambda main: run_virtually(watched(main)))
        if row.steps:
            status = cli._run(lambda _: command.run_command(steps), None)
        else:
            status = cli.main(row.command.split())
        return status, "".join(capsys.readouterr()), manager

    return run


def first_write(row: Row, requests: list[Seen]) -> int:
    if row.begins is None:
        return -1
    own = [n for n, seen in enumerate(requests) if seen.route == row.begins]
    return own[-1] if row.begins.method != "GET" else own[0]


def writes(manager: ScriptedManager) -> Counter:
    """Count the writes that were carried out. Those with one request ID are a single one."""
    made = [s for s in manager.carried_out if s.is_write and s.route not in REPEATABLE]
    unique = {(s.route, s.request_id or number) for number, s in enumerate(made)}
    return Counter(str(route) for route, _ in unique if route != api.HOLD_RELEASE)


def elections(row: Row, requests: list[Seen], fault: Fault) -> Iterator[tuple[int, bool]]:
    """Yield one request for each place in the code, and whether a fault there may fail it."""
    begins, places = first_write(row, requests), set()
    for number, seen in enumerate(requests):
        if number < begins or seen.stack in places:
            continue
        places.add(seen.stack)
        is_first = number == begins and not isinstance(row.script[seen.route], Lines)
        is_unsafe = seen.is_write and not (seen.request_id or seen.route in REPEATABLE)
        is_unknown = is_unsafe and fault is Fault.DROPPED
        yield number, is_first or is_unknown or seen.route in TRANSFERS


@pytest.mark.parametrize(
    "fault",
    [
        Fault.DROPPED,  # the other two follow it
        pytest.param(Fault.REFUSED, marks=pytest.mark.slow),
        pytest.param(Fault.NO_LEADER, marks=pytest.mark.slow),
    ],
)
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.command)
def test_command_outlasts_an_election_and_repeats_no_write(row: Row, fault: Fault, shoal):
    status, output, calm = shoal(row)
    assert (status, row.says in output, calm.unseen) == (0, True, []), output
    failures = []
    for number, may_fail in elections(row, calm.carried_out, fault):
        status, output, manager = shoal(row, number, fault, row.election)
        where = calm.carried_out[number].route
        if repeated := writes(manager) - writes(calm):
            failures.append(f"{where}: repeats {list(repeated)}")
        elif status == 0 and (manager.unseen or row.says not in output):
            failures.append(f"{where}: exits with 0 before the work is done: {output}")
        elif status and not may_fail:
            failures.append(f"{where}: {output}")
    assert not failures, "\n".join(failures)


def last_poll(calm: ScriptedManager, row: Row) -> int:
    """Return the number of the request that reads the result of the work."""
    polled = [
        r for r, a in row.script.items() if isinstance(a, Lines) or (type(a) is tuple and a[1:])
    ]
    return max(n for n, seen in enumerate(calm.carried_out) if seen.route in polled)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [Fault.REFUSED, Fault.HUNG])
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.command)
def test_command_gives_up_if_the_cluster_never_returns(row: Row, fault: Fault, shoal) -> None:
    calm = shoal(row)[2]
    at = last_poll(calm, row)
    if isinstance(row.script[calm.carried_out[at].route], Lines):
        fault = Fault.DROPPED  # planning a deploy may take any time, so silence is no fault
    elif calm.carried_out[at].route == api.FLOATING_IP_STATUS:
        fault = Fault.HUNG  # the nodes know the holder without a quorum
    status, output, _ = shoal(row, at, fault, 24 * 3600)
    assert status == 1, output
    assert re.search("no quorum|respond|not yet at the new|is not running", output)


def follower_calls() -> Iterator[tuple[str, range]]:
    """Yield the file and the lines of each request that the CLI sends through the follower."""
    for path in CLI.rglob("*.py"):
        if "follower" not in (source := path.read_text()) or path.name == "follower.py":
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Await) and isinstance(call := node.value, ast.Call):
                owner, _, name = ast.unparse(call.func).rpartition(".")
                is_own = "follower" in owner.lower() or name in (
                    "ask",
                    "wait_while",
                    "write_rest",
                )
                if is_own:
                    yield str(path), range(node.lineno, node.end_lineno + 1)


def test_table_reaches_every_caller_of_the_follower(shoal) -> None:
    reached = set()
    for row in ROWS:
        reached.update(place for seen in shoal(row)[2].carried_out for place in seen.stack)
    calls = list(follower_calls())
    assert len(calls) > 50
    missed = [f"{f}:{lines[0]}" for f, lines in calls if not reached & {(f, n) for n in lines}]
    assert not missed, "add a row to waiting_commands.py"


def row_of(name: str) -> Row:
    return next(row for row in ROWS if row.command == name)


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("backup now", "Interrupted. The work continues: see `shoal backup status`."),
        ("dns add a.example.com", "The work continues: see `shoal dns ls`."),
        ("node reboot w1", "The work continues: see `shoal node reboot --status`."),
        ("node rm w1 --yes", "run this command again to continue."),
        ("ingress upgrade", "The work continues: see `shoal ingress status`."),
        ("git sync shop", "The deploy continues in the cluster: see `shoal git ls shop`."),
        ("app restore shop --yes", "The restore goes on. To end it: shoal app restore"),
    ],
)
def test_interrupted_command_says_once_what_goes_on(name: str, hint: str, shoal) -> None:
    row = row_of(name)
    status, output, _ = shoal(row, last_poll(shoal(row)[2], row), Fault.CTRL_C)
    assert status > 128
    assert hint in output.splitlines()[-1]
    assert output.count("Interrupted") <= 1


def test_timeout_ends_a_wait_although_the_manager_never_answers(shoal) -> None:
    row = row_of("node drain w1 --wait")._replace(command="node drain w1 --timeout 30s")
    status, output, _ = shoal(row, last_poll(shoal(row)[2], row), Fault.HUNG, 120)
    assert status == 1
    assert "after 30s, some tasks do not run elsewhere" in output


@pytest.mark.parametrize("name", ["app restore shop --yes", "cluster create --from"])
def test_result_of_another_restore_is_not_taken_for_the_own(name: str, shoal) -> None:
    row = row_of(name)
    own, done = row.script[api.APP_RESTORE_STATUS]
    script = {**row.script, api.APP_RESTORE_STATUS: (own, replace(done, id="other"))}
    assert "another one of shop has begun" in shoal(row._replace(script=script))[1]


@pytest.mark.parametrize(
    ("name", "route", "hint"),
    [
        ("node rm w1 --yes", docker.NODE_REMOVE, "may not be removed: run this command again."),
        ("node promote w1", docker.NODE_INSPECT, "steps so far are kept: see `shoal node ls`."),
    ],
)
def test_interrupted_command_does_not_promise_its_later_steps(name, route, hint, shoal) -> None:
    row = row_of(name)
    at = max(n for n, seen in enumerate(shoal(row)[2].carried_out) if seen.route == route)
    assert shoal(row, at, Fault.CTRL_C)[1].splitlines()[-1].endswith(hint)


def test_upgrade_that_has_changed_nothing_does_not_wait_for_a_manager(shoal) -> None:
    """A worker and a locked manager refuse with the same status as one without a leader."""

    async def steps(client: Client) -> None:
        work = upgrade._Upgrade(SimpleNamespace(version="1", digest=""), None, Path(), None)
        await work.run(client)

    row = row_of("cluster upgrade")._replace(steps=steps)
    status, output, manager = shoal(row, 0, Fault.NO_LEADER, 30)
    assert (status, manager.carried_out) == (1, [])
    assert "the managers have no quorum" in output
    assert "rpc error" not in output


def test_restore_does_not_pause_between_nodes_without_a_manager(shoal) -> None:
    async def steps(client: Client) -> None:
        began = monotonic()
        await restore_mesh._check_managers_are_lost([client] * 50)
        assert monotonic() - began < 1  # virtual time

    assert shoal(row_of("restore")._replace(script={api.HOST_STATE: {}}, steps=steps))[0] == 0


@pytest.mark.parametrize("name", ["deploy --name shop", "rollback shop"])
@pytest.mark.parametrize(
    ("fault", "code"), [(Fault.CTRL_C, "Interrupted"), (Fault.DROPPED, "Unavailable")]
)
def test_json_result_of_an_abandoned_rollout_is_unknown(name, fault, code, shoal) -> None:
    row = row_of(name)._replace(command=f"{name} --json")
    status, output, _ = shoal(row, last_poll(shoal(row)[2], row), fault, 3600)
    result = json.loads(output.splitlines()[0])
    assert (bool(status), result["Result"], result["Code"]) == (True, "unknown", code)


def test_volume_restore_judges_services_after_its_hook(shoal, monkeypatch) -> None:
    steps = []

    async def run_hook(_volume, command, _user) -> None:
        steps.extend(filter(None, [command]))

    async def judge(_client, _services) -> None:
        steps.append("verdict")

    monkeypatch.setattr("shoal.cli.volumes.host_volume.HostVolume.run_hook", run_hook)
    monkeypatch.setattr("shoal.cli.volumes.command.judge_services", judge)
    answers = volume_commands.held("w1")
    row = Row("volume restore data saved.backup --after load", api.HOLD_CREATE, answers)
    assert (shoal(row)[0], steps) == (0, ["load", "verdict"])
