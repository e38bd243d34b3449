"""The handlers that remove an app."""

from collections.abc import Iterator, Sequence
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from manager.agents.node_requests import remove_volume
from manager.api.backend import Backend
from manager.api.live.node_inventory import read_inventory
from manager.api.replicated_volumes import remove_replicated
from manager.apps.commands.removal import AppRemover, removal_wait
from manager.apps.volumes.volume_removal import VolumeNodes
from manager.automation.review_apps.claims import ending
from manager.cluster_objects.lookup import find_node
from manager.cluster_objects.volume_reports import await_removal_report
from manager.cluster_objects.wait_until import wait_until
from manager.state.view import is_lost, is_review_app
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.deploys import AppRemoval
from shoal.model.api.hosts import InventoryItem
from shoal.model.api.routes import shoal_routes
from shoal.model.changes import Group
from shoal.model.git.reviews import ReviewApp

_REVIEW_REMOVAL_SECONDS = 60.0


class AppRemovalHandlers:
    """A review app is removed by its controller, and any other app by the request."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(shoal_routes.APP_PLAN_REMOVAL)
    async def plan_removal(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.api.query_consent")
        from manager.api.query_consent import confirmations

        plan = await self._plan(call)
        shown = confirmations(self._backend.operations, _losses(plan))
        return call.json(replace(plan, confirmations=shown))

    async def _plan(self, call: Call) -> AppRemoval:
        await import_in_thread("manager.apps.plan.container_data")
        from manager.apps.plan.container_data import removal_warnings

        view, ask = (await self._backend.read(call)).memory, self._backend.ask_agent
        plan = await self._remover(call).plan()
        lost = () if plan.is_review else await removal_warnings(view, call.parts["app"], ask)
        return replace(plan, warnings=(*plan.warnings, *lost))

    async def _agreed_volumes(self, call: Call) -> Sequence[str]:
        """Raise if the removal loses more than the plan that the client has shown."""
        await import_in_thread("manager.api.query_consent")
        from manager.api.query_consent import require_shown

        plan = await self._plan(call)
        require_shown(self._backend.operations, call, _losses(plan))
        return plan.volumes

    @handles(shoal_routes.APP_REMOVAL_WAIT)
    async def removal_wait(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        return call.json(removal_wait(operations.memory, call.parts["app"]))

    @handles(shoal_routes.APP_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        app = call.parts["app"]
        if not is_review_app(view := operations.memory, app):
            agreed = await self._agreed_volumes(call) if call.texts("confirmed") else None
            return call.json(await self._remover(call).remove(agreed))

        def decide() -> tuple[Group, None]:
            review, now = view.keyed(ReviewApp, app), self._backend.clock.now()
            return Group((ending(review, now),) if review else (), "review app removed"), None

        def has_ended() -> bool:
            waits = any(map(is_lost, view.nodes())) and not view.services_of_app(app)
            return waits or not is_review_app(view, app)

        removal = await self._remover(call).plan()
        await operations.writer.write(decide)
        await wait_until(view, has_ended, _REVIEW_REMOVAL_SECONDS)
        return call.json(replace(removal, is_stopping=is_review_app(view, app)))

    def _remover(self, call: Call) -> AppRemover:
        operations, agents = self._backend.operations, self._backend.agents
        view = operations.memory
        nodes = VolumeNodes(
            partial(read_inventory, view, agents, "volumes", of_silent_nodes=True),
            self._remove_volume,
        )
        app, keeps = call.parts["app"], not call.flag("volumes")
        return AppRemover(operations, self._backend.clock, app, nodes, keeps_volumes=keeps)

    async def _remove_volume(self, item: InventoryItem) -> None:
        if item.replication is not None:
            await remove_replicated(self._backend, item.name)
        else:
            memory = self._backend.operations.memory
            node = find_node(memory, item.nodes[0])
            await remove_volume(self._backend.agents, node, item.name)
            await await_removal_report(memory, node.id, item.name)


def _losses(plan: AppRemoval) -> Iterator[str]:
    yield from plan.warnings
    if plan.volumes:  # as one effect, because the IDs of hundreds would not fit into a URL
        yield f"the volumes that are deleted are {', '.join(sorted(plan.volumes))}"
