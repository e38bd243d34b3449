"""The reader of `shoal status` in a simulated cluster, and the programs of the table."""

import asyncio
import inspect
import re
import shlex
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from datetime import timedelta
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any, override
from unittest.mock import AsyncMock, patch
from urllib.parse import unquote, urlsplit

import msgspec
from msgspec.structs import replace

from manager.backup.definitions.saving import DefinitionBackups
from manager.monitoring.alerts import configuration
from manager.orchestration.control_loop.table import TABLE
from shoal.cli.__main__ import build_parser
from shoal.common.engine_http.client import Client, Streams
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.model.access.api import Role
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.node_checks.tag_lookups import PresentTag
from shoal.model.api.problems import Action, Problem
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.shoal_routes import HOST_USAGE, MANAGER_INFO, TAG_DIGEST
from shoal.model.api.routes.table import find_route
from shoal.model.assignment import AssignedTask
from shoal.model.formats.registry_auth import decode_auth
from shoal.model.ids import NodeID
from shoal.model.stored_causes import Why
from tests.advice import Done, Reader, commands_of
from tests.doubles.environment import OutsideServices
from tests.doubles.fake_controller import Behaviour
from tests.e2e.host_registry import LOGIN
from tests.simulation.advice.terminal import run_shoal
from tests.simulation.app_model.connections import serving_agent
from tests.simulation.components import REAL
from tests.simulation.managers import Manager
from tests.simulation.releases.volume_jobs import Answer
from tests.simulation.releases.world import ReleaseWorld
from tests.simulation.replication.world import ReplicationWorld
from tests.simulation.world import Size, World, run_world

_REQUEST_LINE = re.compile(rb"([A-Z]+) (?:/v1\.\d+)?(/[^ ?]*)\S* HTTP/")
_RESTARTS = ("systemctl restart shoal", "shoal restart")
_DISK = HostUsage(directory="/var/lib/shoal", disk_bytes=100 << 30, free_disk_bytes=50 << 30)
_IMAGES = {
    "crash": Behaviour(runs=1, exit_code=1),
    "later": Behaviour(runs=45, exit_code=1),
    "once": Behaviour(runs=1),
    "huge": Behaviour(prepare=3600),
    "no-command": Behaviour(start_error="starting container failed: no such file"),
}
REPLICATED = "replicated"
"""In place of a size: the row runs in the world of replicated volumes."""
_THREE_MANAGERS = 3
"""A seed whose cluster with replicated volumes has three managers."""


class User(Reader):
    """An admin who owns the app `shop`.

    Attributes:
        registry_error: the answer to each lookup of a tag, unless it is empty.
        usages: what each node reports about its host.
        routes: answers of the agents that take the place of the usual ones, by path.
        on_restart: called with a node on which the user restarts Shoal.
    """

    seconds, pause, time_to_return = 300.0, 10.0, 30.0

    def __init__(self, directory: Path) -> None:
        super().__init__("shop", directory)
        self.world: ReleaseWorld | ReplicationWorld
        self.at_end = ExitStack()
        self._first_run = ""
        self._routes_used = set[Route]()
        self.registry_error = ""
        self.usages = defaultdict[str, HostUsage](lambda: _DISK)
        self.routes: dict[str, Callable[[NodeID], Answer]] = {}
        self.on_restart: Callable[[str], object] = lambda _: None

    @property
    def manager(self) -> Manager:
        return self.world.managers[min(self.world.managers)]

    def report(self, node: str, **changed: object) -> None:
        self.usages[node] = replace(self.usages[node], **changed)

    @override
    async def run(self, words: Sequence[str], stdin: str = "") -> Done:
        match words:
            case ["shoal", *rest]:
                return await run_shoal(rest, stdin, self.directory, self._connect)
            case ["ssh", target, *rest] if " ".join(rest) in _RESTARTS:
                await self._restart(self._node_at(target.partition("@")[2]))
            case ["docker", "config", "rm", name]:
                await self.request("DELETE", f"/configs/{name}")
            case _:
                raise AssertionError(f"the user cannot run {words}")
        return Done(0, "")

    async def _connect(self) -> Streams:
        reader, writer = await self.manager.connect()
        write = writer.write

        def note(data: bytes) -> None:
            if line := _REQUEST_LINE.match(data):
                self._routes_used.add(find_route(line[1].decode(), line[2].decode())[0])
            write(data)

        writer.write = note
        return reader, writer

    @override
    async def follow(self, action: Action, commands: list[list[str]], stdin: str) -> None:
        """The action's role must be enough for each request that its command sends."""
        self._routes_used.clear()
        await super().follow(action, commands, stdin)
        used = self._routes_used - {MANAGER_INFO}  # in place of the agent's `/info`
        refused = [str(route) for route in used if not Role(action.role).includes(route.role)]
        assert not refused, f"a {action.role} cannot run {action.command}"

    async def request(self, method: str, path: str, body: object = None) -> bytes:
        """Send what the `docker` command would."""
        request = Request(method, path, [JSON_CONTENT], msgspec.json.encode(body or {}))
        async with Client("manager", self._connect).send(request) as response:
            await response.raise_for_status()
            return await response.read()

    def shorten(self, module: object, duration: str) -> None:
        """Let a problem begin after a minute: a simulated day would take too long."""
        self.at_end.enter_context(patch.object(module, duration, timedelta(minutes=1)))

    def _node_at(self, address: str) -> NodeID:
        nodes = self.world.truth.view.nodes()
        return next(node.id for node in nodes if address in (node.addr, node.name))

    async def _restart(self, node: NodeID) -> None:
        if self.world.hosts[node].agent is not None:
            self.world.hosts[node].kill()
        self.world.kill_manager(node)
        self.on_restart(node)
        await asyncio.sleep(2)
        self.world.power_on(node)
        await asyncio.sleep(5)

    @override
    async def leave_to_person(self, problem: Problem, act: Callable[[], object]) -> None:
        for action in problem.actions:
            for words in commands_of(action.command, {}) if action.command else ():
                own = shlex.split(" ".join(words[2:])) if words[0] == "ssh" else words
                if own[0] == "shoal":
                    build_parser({own[1]}).parse(own[1:])
        if inspect.isawaitable(acting := act()):
            await acting

    @override
    def can_run(self, command: str) -> bool:
        """Simulated hosts have no CA or package, and nothing for the other commands to read."""
        lacking = (
            "shoal doctor",
            "shoal logs",
            "shoal cluster log-driver",
            "shoal cluster upgrade",
            "swarm ca",
            "du -xah",
        )
        return not any(words in command for words in lacking)

    def answer(self, node: NodeID, target: str) -> Answer | None:
        """Return an agent's response to what the simulation of releases leaves out."""
        path = unquote(urlsplit(target).path)
        if path in self.routes:
            return self.routes[path](node)
        if path == HOST_USAGE.path():
            return 200, self.usages[node]
        if path == TAG_DIGEST.path():
            found = 200, PresentTag(digest=f"sha256:{'0' * 64}", has_moved=False)
            return (503, {"message": self.registry_error}) if self.registry_error else found
        if path.startswith("/distribution/"):
            image = path.removeprefix("/distribution/").removesuffix("/json")
            digest = image.partition("@sha256:")[2] or sha256(image.encode()).hexdigest()
            return 200, {"Descriptor": {"digest": f"sha256:{digest}"}, "Platforms": []}
        if path.startswith("/containers/container-") and path.endswith("/logs"):
            task = self.world.truth.view.task(path.split("/")[2].removeprefix("container-"))
            is_vault = task is not None and task.spec.container_spec.image.startswith("vault")
            return 200, msgspec.Raw(b"\2\0\0\0\0\0\0\x0eaccess denied\n" * is_vault)
        return None

    def behaviour(self, task: AssignedTask) -> Behaviour:
        """Return what a container does, by its image's name."""
        image = task.container.image
        match name := image.partition(":")[0].rpartition("/")[2]:
            case "hangs-once":
                self._first_run = self._first_run or task.id
                return Behaviour(runs=None if task.id == self._first_run else 1)
            case "latecomer" if self._publishes(task, 8080):
                return Behaviour(start_error=Why.PORT_ALLOCATED("0.0.0.0:8080").text)
            case "missing":
                return Behaviour(prepare_error=Why.NO_IMAGE_BECAUSE(image, "no such tag").text)
            case "private" if _password_of(task) != LOGIN[1]:
                refusal = "unauthorized: incorrect username or password"
                return Behaviour(prepare_error=Why.NO_IMAGE_BECAUSE(image, refusal).text)
            case "hungry" if task.resources.limits.memory_bytes < 100 << 20:
                return Behaviour(runs=1, exit_code=137, exit_cause=Why.OUT_OF_MEMORY().text)
            case "picky" if "MODE=typo" in task.container.env:
                return _IMAGES["later"]
            case "vault" if (
                b"wrong" in self._secrets_of(task) or "PIN=wrong" in task.container.env
            ):
                return Behaviour(runs=1, exit_code=1)
        return _IMAGES.get(name, Behaviour())

    def _publishes(self, task: AssignedTask, port: int) -> bool:
        ports = self.world.truth.view.service(task.service_id).endpoint.ports
        return any(one.published_port == port for one in ports)

    def _secrets_of(self, task: AssignedTask) -> list[bytes]:
        sent = [host.assignments.secrets for host in self.world.hosts.values()]
        used = [reference.secret_id for reference in task.container.secrets]
        return [secrets[key].data for secrets in sent for key in used if key in secrets]


def _password_of(task: AssignedTask) -> str:
    login = decode_auth(task.registry_auth)
    return login.password if login else ""


def play(
    script: Callable[[User], Awaitable[None]], directory: Path, size: Size | str | None = None
) -> None:
    """Run a script in the world of releases, by default with a manager and a worker."""
    (directory / "shop").mkdir()
    user, failures = User(directory / "shop"), []

    async def run(world: ReleaseWorld | ReplicationWorld) -> None:
        user.world = world
        if isinstance(world, ReleaseWorld):
            world.developers.clear()
            world.visitors.rates.clear()
            world.outside.more_answers = user.answer
        try:
            await script(user)
        except Exception as error:  # noqa: BLE001 - raised below, without exception groups
            failures.append(error)

    async def end(_: World) -> None:
        """The row has ended, whatever is still changing."""

    async def answer(node: NodeID, target: str, _headers: object) -> tuple[int, bytes]:
        status, content = user.answer(node, target) or (404, {"message": "not simulated"})
        return status, msgspec.json.encode(content) + b"\n"

    async def deliver(_sealer: object, *message: Any) -> None:
        await user.world.outside.deliver_alert(*message)

    agents = SimpleNamespace(connect=serving_agent(answer))
    with (
        user.at_end,
        patch.object(configuration, "deliver", deliver),  # `shoal alerts test`
        # The simulated storage takes only volumes.
        patch.multiple(
            DefinitionBackups, _store_all=AsyncMock(return_value={}), _thin=AsyncMock()
        ),
        patch.object(OutsideServices, "agents", lambda *_: agents),
        patch.object(ReleaseWorld, "_behaviour", staticmethod(user.behaviour)),
        patch.object(ReplicationWorld, "_turmoil", run),
        patch.object(World, "_come_to_rest", end),
        patch.object(ReleaseWorld, "_come_to_rest", end),
    ):
        if size == REPLICATED:
            run_world(lambda group: ReplicationWorld(_THREE_MANAGERS, group))
        else:
            run_world(
                lambda group: ReleaseWorld(0, TABLE, REAL, group, run, size or Size(2, 1))
            )
    if failures:
        raise failures[0]
