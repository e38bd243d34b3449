"""Handles `/volumes`: the volumes of this host and of its plugins."""

import asyncio
import contextlib
from collections.abc import Mapping
from pathlib import Path

import msgspec
from aiohttp import web

from agent.engine.engine import Engine
from agent.volumes.records import Volume
from shoal.common.aio.pacing import paced
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.shared_filters import PruneFilters
from shoal.model.api.routes import docker_routes
from shoal.model.container import EngineJSON
from shoal.model.errors import Conflict, NotFound, Unimplemented
from shoal.model.nodes import state_records
from shoal.model.nodes.plugins import short_name
from shoal.model.volumes.copies_label import check_plain_volume

_RELEASE_POLLS, _RELEASE_POLL_SECONDS = 20, 0.05


class VolumeCreate(EngineJSON, frozen=True, kw_only=True):
    """The body of `POST /volumes/create`."""

    name: str = ""
    driver: str = ""
    driver_opts: Mapping[str, str] = msgspec.field(default_factory=dict)
    labels: Mapping[str, str] = msgspec.field(default_factory=dict)
    cluster_volume_spec: Mapping[str, object] | None = None


class VolumeHandlers:
    """Handlers for volumes."""

    def __init__(self, engine: Engine, clock: Clock) -> None:
        self._engine = engine
        self._clock = clock
        self._volumes = engine.volumes

    @handles(docker_routes.VOLUME_LIST)
    async def list_all(self, call: Call) -> web.StreamResponse:
        filters = call.filters({"dangling", "driver", "label", "name"})
        dangling, users = filters.boolean("dangling"), self._engine.volume_users()

        def is_wanted(driver: str) -> bool:
            return filters.exact("driver", driver, short_name(driver))

        of_plugins, warnings = await self._engine.plugins.volumes.list_all(
            self._engine.users_of, is_wanted
        )
        matching = [
            shown
            async for volume, shown in paced(
                [*((v, self._to_wire(v)) for v in self._volumes), *of_plugins]
            )
            if filters.pattern("name", volume.name)
            and is_wanted(str(shown["Driver"]))
            and filters.labels(volume.labels)
            and dangling in (None, not users[volume.name])
        ]
        return call.json({"Volumes": matching, "Warnings": warnings or None})

    @handles(docker_routes.VOLUME_CREATE)
    async def create(self, call: Call) -> web.StreamResponse:
        request = await call.body(VolumeCreate)
        if request.cluster_volume_spec is not None:
            raise Unimplemented("cluster volumes (CSI) are not supported")
        if request.name not in self._volumes:
            check_plain_volume(request.name, request.labels)
        plugins, options = self._engine.plugins.volumes, request.driver_opts
        if made := await plugins.ensure(request.name, request.driver, request.labels, options):
            self._engine.events.publish("volume", "create", made.name, {"driver": made.driver})
            return call.json(await plugins.inspect(made), 201)
        volume = await asyncio.to_thread(
            self._volumes.ensure,
            request.name,
            driver=request.driver,
            labels=request.labels,
            options=request.driver_opts,
        )
        self._engine.replicated.notify()  # tasks wait for a record that was damaged
        self._engine.events.publish("volume", "create", volume.name, {"driver": "local"})
        return call.json(volume.to_wire(), 201)

    @handles(docker_routes.VOLUME_INSPECT, docker_routes.VOLUME_INSPECT_BY_PATH)
    async def inspect(self, call: Call) -> web.StreamResponse:
        if volume := await self._engine.plugins.volumes.find(call.parts["name"]):
            return call.json(await self._engine.plugins.volumes.inspect(volume))
        return call.json(self._to_wire(self._volumes.get(call.parts["name"])))

    def _to_wire(self, volume: Volume) -> dict[str, object]:
        if self._volumes.is_replicated(volume.name):
            state = self._volumes.why_closed(volume.name) or "it is mounted on this node"
            return volume.to_wire() | {"Status": {"Replicated": state}}
        status = {}
        if self._volumes.is_unread(volume.name):
            status["Damaged"] = "its labels and options are lost"
        if (mark := self._volumes.outdated.get(volume.name)) is not None:
            status["Outdated"] = f"service {mark.service} moved to {mark.moved_to}"
        return volume.to_wire() | ({"Status": status} if status else {})

    @handles(docker_routes.VOLUME_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        name, plugins = call.parts["name"], self._engine.plugins.volumes
        await self._wait_for_release(name)
        if volume := await plugins.find(name):
            await plugins.remove(volume, self._engine.users_of, force=call.flag("force"))
            self._engine.events.publish("volume", "destroy", name, {"driver": volume.driver})
            return call.empty()
        try:
            self._volumes.get(name)
        except NotFound:
            if call.flag("force"):
                return call.empty()
            raise
        await self._delete(name)
        return call.empty()

    async def _wait_for_release(self, name: str) -> None:
        """Wait briefly for the volume's release, which lags behind `docker service rm`."""
        for _ in range(_RELEASE_POLLS):
            if not self._volumes.services_of(name) or self._engine.users_of(name):
                return
            await asyncio.sleep(_RELEASE_POLL_SECONDS)

    @handles(docker_routes.VOLUME_PRUNE)
    async def prune(self, call: Call) -> web.StreamResponse:
        filters = call.filters({"all", "label", "label!"})
        pruning = PruneFilters(filters, self._clock.now())
        include_named = filters.boolean("all") or call.version < (1, 42)
        self._check_users_are_known()
        deleted, freed, users = [], 0, self._engine.volume_users()
        for volume in list(self._volumes):
            is_disposable = volume.is_disposable and volume.name not in self._volumes.outdated
            if users[volume.name] or not (include_named or is_disposable):
                continue
            if volume.options:  # as in Docker: a mounted volume takes no space here
                continue
            if self._volumes.is_unread(volume.name):
                continue
            if pruning.matches(volume.labels) and not self._volumes.is_replicated(volume.name):
                size = await self._engine.sizes.of(Path(volume.mountpoint))
                # Conflict: it is in use again. NotFound: another request removed it.
                with contextlib.suppress(Conflict, NotFound):
                    await self._delete(volume.name)
                    deleted.append(volume.name)
                    freed += size
        self._engine.events.publish("volume", "prune", "", {"reclaimed": str(freed)})
        return call.json({"VolumesDeleted": deleted or None, "SpaceReclaimed": freed})

    def _check_users_are_known(self) -> None:
        causes = [container.damage for container in self._engine.registry if container.damage]
        claims = self._volumes.directory.with_name(state_records.JOURNAL)
        if self._engine.damaged_files.is_reported(claims):
            causes.append(f"{claims} is damaged")
        if causes:
            raise Conflict(
                f"cannot tell which volumes are unused, because {causes[0]}. For the remedy,"
                " run: shoal doctor"
            )

    async def _delete(self, name: str) -> None:
        await asyncio.to_thread(self._volumes.remove, name, self._engine.users_of)
        self._engine.events.publish("volume", "destroy", name, {"driver": "local"})
