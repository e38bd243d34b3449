"""Finds a volume on a node, runs backup hooks, and stops its services during a copy."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

from msgspec import Struct

from shoal.cli.apps.tasks.exec import run_in_container
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.host_info import HostInfo
from shoal.cli.confirmation import confirm_deletion
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.polling import Pace
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import (
    HOLD_CREATE,
    HOLD_FINISH,
    HOLD_RELEASE,
    HOLD_RENEW,
    VOLUME_PLACES,
    VOLUME_RESTORE_TARGET,
    VOLUME_STATUS,
)
from shoal.model.api.volume_transfer import (
    HOLD_TIME,
    HoldRequest,
    HoldStatus,
    RestoreTarget,
    VolumePlace,
    VolumeUse,
    VolumeUser,
)
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from shoal.model.formats.json_names import SwarmJSON

ON_A_MANAGER = (
    "run this on any manager, or here with an admin's credentials: -H ssh://USER@MANAGER, or"
    " --context with a certificate from `shoal access add NAME --role admin`"
)
_RENEW_SECONDS = 2.0
_QUIET_SECONDS = 5.0
_PATIENCE_SECONDS = 300
"""Timeout for tasks that make no progress; also added to their stop timeout."""


class _Description(SwarmJSON, frozen=True, kw_only=True):
    hostname: str = ""


class _Node(SwarmJSON, frozen=True, kw_only=True):
    id: str
    description: _Description = _Description()


class HostVolume(Struct, frozen=True):
    """A volume on a node. `node` is empty on a worker, which only sees its own volumes."""

    client: Client
    name: str
    node: str
    hostname: str

    @property
    def query(self) -> dict[str, str]:
        return {"name": self.name, "node": self.node}

    @property
    def title(self) -> str:
        return f"volume {self.name} on {self.hostname}"

    async def use(self) -> VolumeUse:
        return await self.client.get(VOLUME_STATUS.path(), VolumeUse, query=self.query)

    async def use_after_outage(self) -> VolumeUse:
        """Like `use`, and wait for a manager that has no leader or restarts."""
        return await Follower().ask(self.use)

    async def is_of_member(self) -> bool:
        places = await Follower().ask(places_of, self.client, self.name) if self.node else []
        return any(place.is_member for place in places)

    async def check_exists(self) -> None:
        if not (await self.use()).exists:
            others = "" if self.node else f"; for volumes on other nodes, {ON_A_MANAGER}"
            raise NotFound(f"there is no {self.title}{others}")

    async def check_stoppable(self) -> None:
        for user in (await self.use()).users:
            if not user.service:
                raise FailedPrecondition(
                    f"container {user.name} uses {self.title}: stop it first"
                )
            if not self.node:
                raise FailedPrecondition(f"service {user.service} has to stop: {ON_A_MANAGER}")

    async def check_writable(self, *, force: bool, is_confirmed: bool) -> None:
        await self.check_stoppable()
        if not (await self.use()).has_files:
            return
        if not force:
            raise FailedPrecondition(
                f"{self.title} is not empty: add --force to replace its files"
            )
        await confirm_deletion(
            [f"the present files of {self.title}"], is_confirmed=is_confirmed
        )

    async def hook_container(self, wanted: str) -> VolumeUser:
        users = [
            user for user in (await self.use()).users if wanted in ("", user.service, user.name)
        ]
        names = sorted({user.service or user.name for user in users})
        if not names:
            whose = f" of {wanted}" if wanted else ""
            raise FailedPrecondition(f"hooks need a running container{whose} with {self.title}")
        if len(names) > 1:
            raise InvalidArgument(f"choose where hooks run: --in {' or --in '.join(names)}")
        return users[0]

    async def run_hook(self, command: str, wanted: str) -> None:
        if not command:
            return
        container = await self.hook_container(wanted)
        if code := await run_in_container(self.client, container.id, ("sh", "-c", command)):
            raise FailedPrecondition(f"the hook in {container.name} exited with status {code}")

    async def wait_for_services(self) -> None:
        """Wait for the volume's services. Pulls and health checks have their own timeouts."""
        said, follower = set[str](), Follower("shoal status")
        while self.node:
            places = await follower.poll(places_of, self.client, self.name)
            here = [place for place in places if place.node_id == self.node]
            waiting = [why for place in here for why in place.waiting]
            if not waiting:
                return
            if not here[0].is_starting and follower.waited > _PATIENCE_SECONDS:
                raise Unavailable(
                    f"{self.title} is ready, but a service is not running: {waiting[0]}"
                )
            if follower.waited > _QUIET_SECONDS and waiting[0] not in said:
                print(f"Waiting for {waiting[0]}", file=sys.stderr)
                said.add(waiting[0])


async def is_manager(client: Client) -> bool:
    return (await client.get("/info", HostInfo)).swarm.control_available


async def places_of(client: Client, name: str) -> list[VolumePlace]:
    return await client.get(VOLUME_PLACES.path(), list[VolumePlace], query={"name": name})


Choice = Callable[[list[VolumePlace]], list[VolumePlace]]


def in_use(places: list[VolumePlace]) -> list[VolumePlace]:
    """Return the volume copies that services use, or else the non-outdated ones."""
    current = [place for place in places if not place.is_outdated]
    return [place for place in places if place.is_claimed] or current or places


def outdated(places: list[VolumePlace]) -> list[VolumePlace]:
    return [place for place in places if place.is_outdated] or places


async def find_restore_target(client: Client, name: str, node: str) -> tuple[HostVolume, str]:
    """Return the volume to restore into, and any reason services can't use it.

    There may be such a reason when the volume's original node is lost.
    """
    if not node and await is_manager(client):
        target = await client.get(
            VOLUME_RESTORE_TARGET.path(), RestoreTarget, query={"name": name}
        )
        if target.node_id:
            return HostVolume(client, name, target.node_id, target.hostname), target.obstacle
    return await find_volume(client, name, node), ""


async def find_node(client: Client, node: str) -> tuple[str, str]:
    """Return the ID and name of `node`, or of the connected one. A worker's ID is empty."""
    info = await client.get("/info", HostInfo)
    if not info.swarm.control_available:
        if node not in ("", info.name, info.swarm.node_id):
            raise FailedPrecondition(
                f"{info.name} is not a manager, so it cannot access other nodes' volumes:"
                f" {ON_A_MANAGER}"
            )
        return "", info.name
    if not node:
        return info.swarm.node_id, info.name
    found = await client.get(f"/nodes/{node}", _Node)
    return found.id, found.description.hostname or found.id


async def find_volume(
    client: Client, name: str, node: str, choose: Choice = in_use
) -> HostVolume:
    """Locate a volume on `node` or via `choose`; default to the connected node."""
    identity, hostname = await find_node(client, node)
    if node or not identity:
        return HostVolume(client, name, identity, hostname)
    match choose(await places_of(client, name)):
        case []:
            return HostVolume(client, name, identity, hostname)
        case [place]:
            return HostVolume(client, name, place.node_id, place.hostname)
        case several:
            hosts = ", ".join(sorted(place.hostname for place in several))
            raise InvalidArgument(f"volume {name} is on {hosts}: choose one with --node")


async def wait_for_reboots(client: Client, request: HoldRequest) -> None:
    """Wait until no node of a move has a reboot before it."""
    said, follower, query = "", Follower(), {"check": "1", "reboots": "1"}
    follower.patience = _PATIENCE_SECONDS  # this manager may be the node that reboots
    check = partial(
        client.call, "POST", HOLD_CREATE.path(), HoldStatus, body=request, query=query
    )
    while reboot := (await follower.poll(check)).waits_for:
        if reboot != said:
            print(printable(f"Waiting for {reboot}."), file=sys.stderr, flush=True)
        said = reboot


@asynccontextmanager
async def services_stopped(
    client: Client, request: HoldRequest, *, starts: bool = False
) -> AsyncIterator[str]:
    """Keep the volumes' services stopped during the block; yield the hold's id.

    The services move to the target node only if the block succeeds. With `starts`, the leader
    then starts them in order, as after the restore of an app.
    """
    if not request.source and not request.target:  # not a manager, so there are no services
        yield ""
        return
    hold = await client.call("POST", HOLD_CREATE.path(), HoldStatus, body=request)
    for warning in hold.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    stopped = asyncio.Event()
    try:
        with first_error():
            async with asyncio.TaskGroup() as group:
                renewing = group.create_task(_renew(client, hold, stopped))
                await stopped.wait()
                yield hold.id
                renewing.cancel()
        query = {"starts": "1"} if starts else {}
        finish = partial(client.send, "POST", HOLD_FINISH.path(id=hold.id), query=query)
        await Follower().write(finish, "The last step may not be stored")
    except BaseException:
        try:
            await client.send("DELETE", HOLD_RELEASE.path(id=hold.id))
        except ClusterError:
            print(f"Services restart within {HOLD_TIME.seconds} s.", file=sys.stderr)
        raise


async def _renew(client: Client, hold: HoldStatus, stopped: asyncio.Event) -> None:
    # Slow answers must not delay a renewal: the hold would end.
    follower = Follower(pace=partial(Pace, _RENEW_SECONDS, urgent=True))
    follower.patience, path = HOLD_TIME.seconds, HOLD_RENEW.path(id=hold.id)
    said = ""
    while True:
        status = await follower.poll(client.call, "POST", path, HoldStatus)
        if status.stopped:
            stopped.set()
        elif status.waits_for not in ("", said) and follower.waited > _QUIET_SECONDS:
            print(printable(f"Waiting for {status.waits_for}."), file=sys.stderr, flush=True)
            said = status.waits_for
        if not stopped.is_set() and follower.waited > hold.stop_seconds + _PATIENCE_SECONDS:
            raise Unavailable("the volume's tasks did not stop")
