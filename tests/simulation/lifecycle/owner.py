"""The app's owner, and the faults that happen meanwhile. A history is a script for both."""

import asyncio
import random
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from math import inf

from manager.state.running_commands import activities
from shoal.common.aio.concurrent import alongside
from shoal.model.apps.risks import RiskKind
from shoal.model.cluster_backups import Credentials, Destination, ScheduleRequest, ScheduleSpec
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID
from tests.polling import until
from tests.simulation import faults
from tests.simulation.lifecycle import volume_commands
from tests.simulation.lifecycle.project import APP, File, differences
from tests.simulation.lifecycle.story import (
    AFTERWARDS,
    INTERRUPTED,
    MOVE,
    NEW_LEADER,
    REMOVAL,
    Command,
    Connection,
    Fault,
    Story,
)
from tests.simulation.lifecycle.terminal import APP_PATH, Terminal, deploy_request
from tests.simulation.releases.seen import Kind, Work
from tests.simulation.releases.world import ReleaseWorld
from tests.simulation.virtual_time import BEGIN

FAULTS = ("power cut", "reboot", "stopped daemons", "crashed daemons", "partition", NEW_LEADER)
_FLAGS = {
    "--remove-orphans": {"RemoveOrphans": True},
    "--no-canary": {"Canary": {"Skip": True}},
    "--preview": {"Canary": {"Preview": True}},
    "--lost": {"Lost": True},
    "--no-backup": {"SkipBackup": True},
}
_SCHEDULE = ScheduleRequest(
    spec=ScheduleSpec(cron="@yearly", destination=Destination(location="/backups"), keep=3),
    credentials=Credentials(passphrase="secret"),
)


class Owner:
    """Each command returns once it has ended and visitors have seen its result.

    Attributes:
        file: the last one that was deployed.
    """

    def __init__(
        self, world: ReleaseWorld, rng: random.Random, group: asyncio.TaskGroup
    ) -> None:
        self.world, self.rng = world, rng
        programs, visits = world.programs, world.visitors.visits
        size = len(world.hosts), len(world.manager_nodes)
        self.story = Story(*size, programs.runs, programs.volumes, visits)
        self.file: File = {}
        self.background: list[asyncio.Task[object]] = []
        self._group = group
        self._terminals: list[Terminal] = []
        self._versions: dict[str, File] = {}

    def meanwhile[T](self, step: Coroutine[object, object, T]) -> asyncio.Task[T]:
        """Give a command in another terminal, or let a fault happen, without waiting."""
        self.background.append(task := self._group.create_task(step))
        return task

    async def sees(self, condition: Callable[[], object]) -> None:
        await until(condition, seconds=120, pause=0.25)

    async def sees_work_by(self, service: str, release: int) -> Work:
        """Wait until a release has been importing or migrating for a few seconds."""

        def found() -> Work | None:
            works = (work for _, work in self.story.works() if work.by.service == service)
            return next((work for work in works if work.by.program.release == release), None)

        await self.sees(found)
        await asyncio.sleep(AFTERWARDS)
        return found()

    def press_ctrl_c(self) -> None:
        """Interrupt the newest command, if it shows a service's progress and is no preview."""
        terminal = self._terminals[-1]
        command = terminal.command
        has_begun = any(line.subject.startswith("service ") for line in command.lines)
        is_running = command.exit_code is None and command.interrupted == inf
        if has_begun and is_running and "--preview" not in command.flags:
            terminal.ctrl_c.reschedule(asyncio.get_running_loop().time())

    # -- commands for the app

    async def deploy(self, file: File, *flags: str, dry_run: bool = False) -> Command:
        urls = self.world.visitors.urls
        urls += [url for service in file.values() for url in service.urls if url not in urls]
        body = deploy_request(file) | {k: v for flag in flags for k, v in _FLAGS[flag].items()}
        if self.story.removed_nodes():  # the backup of a volume there would stop the deploy
            body["NoBackup"] = True
        edit, self.file = differences(self.file, file), file
        async with self._terminal("deploy", flags=flags, file=file, comment=edit) as terminal:
            if dry_run:
                with suppress(ClusterError):  # the deploy is refused too
                    plan = await terminal.fetch("POST", f"{APP_PATH}/plan", body)
                    terminal.command.dry_run = plan.get("Notices") or []
            await terminal.follow("deploy", body | self._request_id())
        return terminal.command

    async def rollback(self) -> Command:
        return await self._follow("rollback", self._request_id())

    async def rollback_with_data(self) -> Command:
        async with self._terminal("rollback", flags=("--with-data",)) as terminal:
            plan = await terminal.ask("POST", f"{APP_PATH}/rollback/data/plan", {})
            for effect in plan["Effects"]:
                terminal.show(f"- {effect}")
            body = {"Version": plan["Version"], "Backup": plan.get("Backup", "")}
            await terminal.follow("rollback/data", body | self._request_id())
        return terminal.command

    async def promote(self) -> Command:
        return await self._follow("promote", {})

    async def abort(self) -> Command:
        return await self._follow("abort", {})

    async def restart(self, service: str = "") -> Command:
        return await self._follow("restart", {"Services": [service] * bool(service)}, service)

    async def stop(self, service: str = "") -> Command:
        return await self._follow("stop", {"Services": [service] * bool(service)}, service)

    async def start(self) -> Command:
        return await self._follow("start", {})

    async def remove(self) -> Command:
        async def show_waits(terminal: Terminal) -> None:
            while True:
                await asyncio.sleep(AFTERWARDS)
                wait = await terminal.fetch("GET", f"{APP_PATH}/removal/wait")
                terminal.show(wait.get("Reason", ""), f"app {APP}", "Removing")

        async with self._terminal("rm") as terminal, alongside(show_waits(terminal)):
            await terminal.fetch("DELETE", APP_PATH)
        return terminal.command

    async def scale(self, service: str, replicas: int) -> Command:
        body = {"Replicas": {service: replicas}} | self._request_id()
        return await self._follow("scale", body, f"{service}={replicas}")

    async def set_variable(self, service: str, value: int) -> Command:
        body = {"Set": {"STORED": str(value)}, "Services": [service]} | self._request_id()
        async with self._terminal("env set", service) as terminal:
            await terminal.follow("variables", body)
        return terminal.command

    async def back_up(self) -> Command:
        """Schedule backups of all volumes, which takes the first ones at once."""
        async with self._terminal("backup", afterwards=0) as terminal:
            await terminal.ask("POST", "/shoal/v1/backup/schedule", _SCHEDULE)
            await terminal.ask("PUT", "/shoal/v1/backup/volumes", {})
            await until(
                lambda: terminal.ask("GET", f"{APP_PATH}/backups/status"),
                lambda status: not any(volume["IsBusy"] for volume in status["Volumes"]),
                seconds=None,
                pause=1,
            )
        return terminal.command

    async def restore(self, *flags: str) -> Command:
        """`--at` names the end of the first backup."""
        body = {k: v for flag in flags if flag != "--at" for k, v in _FLAGS[flag].items()}
        if "--at" in flags:
            body["At"] = BEGIN + timedelta(seconds=self.story.commands_of("backup")[0].ended)
        async with self._terminal("restore", flags=flags) as terminal:
            plan = await terminal.fetch("POST", f"{APP_PATH}/restore/plan", body)
            for effect in plan["Effects"]:
                terminal.show(f"- {effect}")
            body["Snapshots"] = [volume["Snapshot"] for volume in plan["Volumes"]]
            status = await terminal.fetch("POST", f"{APP_PATH}/restore", body)
            await terminal.follow_restore(status)
        return terminal.command

    async def status(self) -> Command:
        """Show the cluster's problems, and what the app's services say."""
        async with self._terminal("status", afterwards=0) as terminal:
            for problem in await terminal.fetch("GET", "/shoal/v1/problems"):
                terminal.show(f"{problem['Title']}: {problem['Reason']}")
            for service in (await terminal.fetch("GET", APP_PATH))["Services"]:
                terminal.show(
                    f"{service['Name']}: {service['State']} {service.get('Message', '')}"
                )
        return terminal.command

    async def remove_volumes(self) -> Command:
        async with self._terminal("volume rm", afterwards=0) as terminal:
            for volume in [volume for volume in self.story.volumes if volume.removed == inf]:
                path = f"/shoal/v1/nodes/{volume.node}/volumes/{volume.name}"
                await terminal.fetch("DELETE", path)
        return terminal.command

    async def move_volume(self, name: str) -> Command:
        """Move a volume to any other node."""
        nodes = self.rng.sample(list(self.world.hosts), len(self.world.hosts))
        async with self._terminal(MOVE, name) as terminal:
            await volume_commands.move(terminal, self.world.programs, name, nodes)
        return terminal.command

    # -- commands for nodes

    async def drain(self, node: str) -> Command:
        return await self._set_availability("drain", node, "drain")

    async def pause(self, node: str) -> Command:
        return await self._set_availability("pause", node, "pause")

    async def activate(self, node: str) -> Command:
        return await self._set_availability("activate", node, "active")

    async def remove_node(self, node: str) -> Command:
        """Drain a worker, and remove it without waiting, as `node rm --force` does."""
        drain = await self._set_availability("drain", node, "drain", afterwards=0)
        if drain.exit_code != 0:
            return drain
        async with self._terminal("node rm", node) as terminal:
            await terminal.ask("DELETE", f"/nodes/{node}?force=1")
            now = self.world.truth.now()
            self.story.faults.append(Fault(REMOVAL, node, terminal.command.began, now))
            self.world.visitors.removed.add(node)
        return terminal.command

    async def _set_availability(
        self, verb: str, node: str, availability: str, afterwards: float = AFTERWARDS
    ) -> Command:
        path = f"/shoal/v1/nodes/{node}"
        async with self._terminal(verb, node, afterwards=afterwards) as terminal:
            if verb == "drain":
                forecast = await terminal.fetch("GET", f"{path}/forecast?event=drain")
                for risk in forecast.get("Risks") or ():
                    terminal.show(f"warning: {risk['Message']}")
                for notice in forecast.get("Notices") or ():
                    terminal.show(notice)
            yes = "&".join(f"confirmed={kind}" for kind in RiskKind)
            body = {"Availability": availability}
            await terminal.fetch("POST", f"{path}/availability?{yes}", body)
        return terminal.command

    # -- faults

    async def suffer(self, kind: str, node: str, seconds: float) -> None:
        """Let one of `FAULTS` happen to a node. A new leader replaces the one that leads."""
        world = self.world
        node = NodeID((world.truth.leader or node) if kind == NEW_LEADER else node)
        self.story.faults.append(fault := Fault(kind, node, world.truth.now()))
        world.truth.say(f"fault: {kind}, {node}, for {seconds:.0f} s")
        if kind == "partition":
            await faults.unplug(world, node, seconds)
        else:
            await self._break(kind, node)
            await asyncio.sleep(seconds)
            world.power_on(node)
        fault.ended = world.truth.now()
        world.truth.say(f"fault: {node} is back")

    async def _break(self, kind: str, node: NodeID) -> None:
        world = self.world
        if kind == "power cut":
            world.lose_power(node)
        elif kind == "reboot":
            await faults.shut_down(world, node)
        elif kind == "stopped daemons":
            await faults.stop_daemons(world, node)
        else:
            world.kill_manager(node)
        if kind == "crashed daemons":
            world.hosts[node].kill()

    # -- terminals

    async def _follow(self, verb: str, body: dict, target: str = "") -> Command:
        async with self._terminal(verb, target) as terminal:
            if verb == "promote" and any(c.is_held for c in self.story.commands[-2:]):
                terminal.command.file = self.file
            await terminal.follow(verb, body)
        return terminal.command

    @asynccontextmanager
    async def _terminal(
        self,
        verb: str,
        target: str = "",
        *,
        flags: tuple[str, ...] = (),
        file: File | None = None,
        comment: str = "",
        afterwards: float = AFTERWARDS,
    ) -> AsyncIterator[Terminal]:
        world, commands = self.world, self.story.commands
        commands.append(command := Command(verb, world.truth.now(), target, flags, file))
        command.connections_before = list(self._connections(file))
        terminal = Terminal(command, len(commands), world.managers, world.truth, self.rng)
        terminal.say(f"$ shoal {command}" + f"  # {comment}" * bool(comment))
        self._terminals.append(terminal)
        try:
            async with terminal.ctrl_c:
                yield terminal
        except TimeoutError:
            if not terminal.ctrl_c.expired():
                raise
            await self._outlast(terminal)
        except ClusterError as error:
            command.is_unanswered = isinstance(error, Unavailable)
            terminal.exit(1, str(error))
        if command.exit_code is None:
            terminal.exit(0)
        self._note_version(command)
        command.connections = list(
            self._connections(command.file if verb == "deploy" else None)
        )
        await asyncio.sleep(afterwards + 0.01)

    async def _outlast(self, terminal: Terminal) -> None:
        """After Ctrl-C, wait until the cluster has ended what it was doing with the app."""
        terminal.command.interrupted = self.world.truth.now()
        terminal.say("^C")

        def running() -> set[str]:
            managers = self.world.managers.values()
            return {uid for one in managers for _, uid in activities(one.memory, APP)}

        def has_leader() -> bool:
            """A manager that has crashed keeps its lease for a while."""
            return self.world.truth.leader in self.world.managers

        await until(has_leader, seconds=None, pause=0.25)
        begun = running()
        await until(lambda: has_leader() and not begun & running(), seconds=None, pause=0.25)
        terminal.exit(INTERRUPTED, "(the cluster is done)")

    def _connections(self, file: File | None) -> Iterator[Connection]:
        """Let each program connect to the servers with which a file gives it a network."""
        now = self.world.truth.now()
        for run in self.story.runs if file else ():
            own = file.get(run.service)
            if own is None or own.owner or not run.runs_at(now) or run.is_canary:
                continue
            for name, other in file.items():
                listens = other.kind in (Kind.SERVER, Kind.DATABASE) and not other.owner
                if listens and not other.flaw and set(own.networks) & set(other.networks):
                    for known in filter(None, (name, other.alias)):
                        yield Connection(run, known, self.world.programs.try_name(run, known))

    def _request_id(self) -> dict:
        return {"RequestId": self.rng.randbytes(8).hex()}

    def _note_version(self, command: Command) -> None:
        """Remember the file of a new version; for a rollback, look it up."""
        if found := re.search(r"rollback to version (\d+)", command.result):
            command.file = self._versions.get(found[1])
        found = re.match(rf"Deployed {APP} version (\d+)", command.result)
        if found and command.file is not None:
            self._versions[found[1]] = command.file
