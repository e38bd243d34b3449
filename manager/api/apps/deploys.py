"""`/shoal/versions` and `/shoal/v1/apps`: HTTP handlers over `manager.apps`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

import structlog
from aiohttp import web
from msgspec.structs import replace

from manager.agents.node_requests import remove_volume
from manager.api.apps.cron_images import pull_cron_images
from manager.api.apps.early_notices import EarlyNotices
from manager.api.backend import Backend
from manager.api.live.node_inventory import read_inventory
from manager.api.replicated_volumes import remove_replicated
from manager.apps.api_views.app import app_status
from manager.apps.api_views.other_apps import apps_with_only_settings, other_folders
from manager.apps.api_views.rollout import rollout_status
from manager.apps.commands.removal import AppRemover, removal_wait
from manager.apps.history.versions import missing_app
from manager.apps.volumes.volume_removal import VolumeNodes
from manager.automation.review_apps.claims import ending
from manager.images.copies import ImageCopies
from manager.operations.lookup import find_node
from manager.operations.volume_reports import await_removal_report
from manager.operations.wait_until import wait_until
from manager.state.view import is_lost, is_review_app
from manager.store.tables import tables_of
from shoal import __version__
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps, caller_sees
from shoal.common.engine_http.router import handles
from shoal.model.access.image_names import NameChanges
from shoal.model.api.apps.deploys import (
    API_VERSION,
    ApiVersions,
    AppStatus,
    DeployEvent,
    DeployRequest,
    Plan,
    RollbackRequest,
    UpdateRequest,
)
from shoal.model.api.hosts import InventoryItem
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.risks import RiskyChange
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Group
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.git.reviews import ReviewApp
from shoal.model.ingress.api import IngressSpec
from shoal.model.validate.ingress import check_ingress

if TYPE_CHECKING:
    from manager.apps.commands.deployer import Deployer
    from manager.apps.rollout.following import Follower
    from manager.apps.rollout.reporting.progress import Send

_log = structlog.get_logger(__name__)

_REVIEW_REMOVAL_SECONDS = 60.0


class AppHandlers:
    """The handlers of apps."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def _deployer(self) -> "Deployer":
        """Import the deployer on first use; its code takes a megabyte of memory."""
        await import_in_thread(
            "manager.apps.commands.deployer", "manager.apps.commands.image_update"
        )
        from manager.apps.commands.deployer import Deployer

        backend = self._backend
        return Deployer(backend.operations, backend.clock, backend.ask_agent)

    @handles(shoal_routes.API_VERSIONS)
    async def versions(self, call: Call) -> web.StreamResponse:
        return call.json(ApiVersions(versions=(API_VERSION,), release=__version__))

    @handles(shoal_routes.APP_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        view = operations.memory
        apps = {app_of(service.spec.labels) for service in view.services()} - {""}
        apps |= {review.own_name for review in view.all_keyed(ReviewApp)}
        if call.flag("all"):
            apps |= {version.app for version in view.all_keyed(AppVersion)}
        listed = [
            app_status(view, app, operations.me)
            async for app in paced(sorted(filter(caller_sees, apps)))
        ]
        if call.flag("settings"):
            names = apps_with_only_settings(view, operations.sealer)
            listed += (
                AppStatus(name=app, has_only_settings=True)
                for app in names
                if caller_sees(app) and app not in apps
            )
        return call.json(listed)

    @handles(shoal_routes.APP_OTHER_FOLDERS)
    async def other_folders(self, call: Call) -> web.StreamResponse:
        operations, files = await self._backend.read(call), call.text("files")
        app, sealer = call.parts["app"], operations.sealer
        if not files:
            return call.json(other_folders(operations.memory, sealer, app))
        # Reading the files of every app would block the event loop.
        view = await asyncio.to_thread(tables_of, operations.memory.objects())
        return call.json(await asyncio.to_thread(other_folders, view, sealer, app, files))

    @handles(shoal_routes.APP_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        status = app_status(operations.memory, call.parts["app"], operations.me)
        if not status.services:
            raise missing_app(operations.memory, status.name)
        return call.json(status)

    @handles(shoal_routes.APP_ROLLOUT)
    async def rollout(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        return call.json(rollout_status(operations.memory, call.parts["app"]))

    @handles(shoal_routes.APP_BINDS)
    async def binds(self, call: Call) -> web.StreamResponse:
        deployer = await self._deployer()
        request = await call.body(DeployRequest)
        return call.json(await deployer.bind_roots(call.parts["app"], request))

    @handles(shoal_routes.APP_PLAN)
    async def plan(self, call: Call) -> web.StreamResponse:
        deployer = await self._deployer()
        request = await call.body(DeployRequest)
        intent = await deployer.project(call.parts["app"], request)
        if caller_apps():
            self._backend.access.images.check_names(NameChanges(given=request.build_tags))
        return call.json(await deployer.dry_run(intent))

    @handles(shoal_routes.APP_DEPLOY)
    async def deploy(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        deployer = await self._deployer()
        backend = self._backend
        from manager.apps.plan.risk_confirmation import UnconfirmedRisks

        request = await call.body(DeployRequest)
        if follower := await deployer.repeated(app, request.request_id):
            follower.email = request.email or ""
            return await self._deploy(call, follower, ())
        early = EarlyNotices(call)
        try:
            async with _noting_refusal(deployer, app):
                _check_request(request)
                intent = await deployer.project(app, request)
                if intent.is_from_git:
                    view = backend.operations.memory
                    copies = ImageCopies(view, backend.image_hosts, backend.agents)
                    await copies.outlast_leader(s.spec for s in intent.app.services.values())
                rollout = await deployer.begin(intent, request.timeout, early.announce)
        except UnconfirmedRisks as error:
            return await ask_to_confirm(call, error.risks, early)
        except ClusterError as error:
            return await early.refuse(error)
        rollout.email, notices = request.email or "", intent.app.notices
        return await self._deploy(call, rollout, notices, early)

    async def _deploy(
        self,
        call: Call,
        rollout: "Follower",
        notices: Iterable[str],
        early: EarlyNotices | None = None,
    ) -> web.StreamResponse:
        """Stream a rollout that may bring new images, and pull those of its cron jobs."""

        async def pull_images(send: "Send") -> None:
            if (record := rollout.rollout) is not None:
                await pull_cron_images(self._backend, record.services, send, record.timeout)

        return await roll_out(call, rollout, notices, pull_images, early)

    @handles(shoal_routes.APP_NOTE_FAILED_DEPLOY)
    async def note_failed_deploy(self, call: Call) -> web.StreamResponse:
        await (await self._deployer()).note_failed_deploy(call.parts["app"])
        return call.empty(204)

    @handles(shoal_routes.APP_ROLLBACK)
    async def rollback(self, call: Call) -> web.StreamResponse:
        deployer = await self._deployer()
        request = await call.body(RollbackRequest)
        if follower := await deployer.repeated(call.parts["app"], request.request_id):
            return await roll_out(call, follower, ())
        intent = await deployer.version(call.parts["app"], request)
        from manager.apps.plan.risk_confirmation import UnconfirmedRisks

        early = EarlyNotices(call)
        try:
            rollout = await deployer.begin(intent, request.timeout, early.announce)
        except UnconfirmedRisks as error:
            return await ask_to_confirm(call, error.risks, early)
        except ClusterError as error:
            return await early.refuse(error)
        return await self._deploy(call, rollout, intent.app.notices, early)

    @handles(shoal_routes.APP_PLAN_UPDATE)
    async def plan_update(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        deployer = await self._deployer()
        backend = self._backend
        from manager.apps.commands.image_update import unchanged_summary, update_intent

        request = await call.body(UpdateRequest)
        intent = await update_intent(backend.operations, backend.ask_agent, app, request)
        if intent.app.services:
            return call.json(await deployer.dry_run(intent))
        summary = unchanged_summary(backend.operations, intent)
        return call.json(Plan(notices=(*intent.app.notices, summary)))

    @handles(shoal_routes.APP_UPDATE)
    async def update(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        deployer = await self._deployer()
        backend = self._backend
        from manager.apps.commands.image_update import finish_unchanged, update_intent
        from manager.apps.plan.risk_confirmation import UnconfirmedRisks

        request = await call.body(UpdateRequest)
        if follower := await deployer.repeated(app, request.request_id):
            return await roll_out(call, follower, ())
        early = EarlyNotices(call)
        try:
            async with _noting_refusal(deployer, app):
                intent = await update_intent(
                    backend.operations, backend.ask_agent, app, request
                )
                if intent.app.services:
                    follower = await deployer.begin(intent, request.timeout, early.announce)
        except UnconfirmedRisks as error:
            return await ask_to_confirm(call, error.risks, early)
        except ClusterError as error:
            return await early.refuse(error)
        if follower is not None:
            return await self._deploy(call, follower, intent.app.notices, early)
        verdict = await finish_unchanged(backend.operations, intent)
        stream = await call.stream("application/json")
        for notice in intent.app.notices:
            await stream.json(DeployEvent(notice=notice))
        await stream.json(DeployEvent(verdict=verdict))
        return stream.response

    @handles(shoal_routes.APP_MARK_FAILED)
    async def mark_failed(self, call: Call) -> web.StreamResponse:
        deployer = await self._deployer()
        await deployer.mark_failed(call.parts["app"], call.parts["number"])
        return call.empty(204)

    @handles(shoal_routes.APP_PLAN_REMOVAL)
    async def plan_removal(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.apps.plan.container_data")
        from manager.apps.plan.container_data import removal_warnings

        view, ask = (await self._backend.read(call)).memory, self._backend.ask_agent
        plan = await self._remover(call).plan()
        lost = () if plan.is_review else await removal_warnings(view, call.parts["app"], ask)
        return call.json(replace(plan, warnings=(*plan.warnings, *lost)))

    @handles(shoal_routes.APP_REMOVAL_WAIT)
    async def removal_wait(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        return call.json(removal_wait(operations.memory, call.parts["app"]))

    @handles(shoal_routes.APP_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        operations = await self._backend.read(call)
        app = call.parts["app"]
        if not is_review_app(view := operations.memory, app):
            return call.json(await self._remover(call).remove())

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


def _check_request(request: DeployRequest) -> None:
    if request.unbuilt:
        raise InvalidArgument(
            "Unbuilt: only a plan can do without built images", field="Unbuilt"
        )
    if request.email:
        check_ingress(IngressSpec(email=request.email))


@asynccontextmanager
async def _noting_refusal(deployer: "Deployer", app: str) -> AsyncIterator[None]:
    """Note a refusal as a failed deploy, before the client learns of it and rolls back."""
    try:
        yield
    except Unavailable:  # the client repeats the request
        raise
    except ClusterError:
        try:
            await deployer.note_failed_deploy(app)
        except ClusterError as error:
            _log.warning("failed deploy not noted", app=app, reason=str(error))
        raise


async def ask_to_confirm(
    call: Call, risks: tuple[RiskyChange, ...], early: EarlyNotices | None = None
) -> web.StreamResponse:
    """Respond with the risky changes that need confirmation."""
    stream = await (early or EarlyNotices(call)).stream()
    await stream.json(DeployEvent(unconfirmed=risks))
    return stream.response


async def roll_out(
    call: Call,
    rollout: "Follower",
    notices: Iterable[str],
    after_success: Callable[["Send"], Awaitable[None]] | None = None,
    early: EarlyNotices | None = None,
) -> web.StreamResponse:
    """Stream the events of a rollout, up to its verdict.

    `after_success` runs before the verdict of a successful rollout is sent.
    """
    stream = await (early or EarlyNotices(call)).stream()

    async def send(event: DeployEvent) -> None:
        if after_success and event.verdict is not None and event.verdict.succeeded:
            await after_success(stream.json)
        await stream.json(event)

    for notice in notices:
        await stream.json(DeployEvent(notice=notice))
    await rollout.run(send)
    return stream.response
