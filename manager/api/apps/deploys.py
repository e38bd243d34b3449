"""The handlers that plan and begin a deploy, a rollback or an update of images."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import structlog
from aiohttp import web

from manager.api.apps.cron_images import pull_cron_images
from manager.api.apps.early_notices import EarlyNotices
from manager.api.apps.rollout_streams import ask_to_confirm, roll_out
from manager.api.backend import Backend
from manager.apps.history.failure_marks import mark_failed, note_failed_deploy
from manager.cluster_objects.operations import ClusterOperations
from manager.images.copies import ImageCopies
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps, caller_is_limited
from shoal.common.engine_http.router import handles
from shoal.model.access.image_names import NameChanges
from shoal.model.api.apps.deploys import (
    DeployEvent,
    DeployRequest,
    Plan,
    RollbackRequest,
    UpdateRequest,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.formats.image_reference import parse_reference, without_digest
from shoal.model.ingress.api import IngressSpec
from shoal.model.validate.ingress import check_ingress

if TYPE_CHECKING:
    from manager.apps.commands.deployer import Deployer
    from manager.apps.intents.kinds import Deploy
    from manager.apps.rollout.following import Follower
    from manager.apps.rollout.reporting.progress import Send

_log = structlog.get_logger(__name__)


class DeployHandlers:
    """The handlers of deploys."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def _deployer(self) -> Deployer:
        """Import the deployer on first use; its code takes a megabyte of memory."""
        await import_in_thread(
            "manager.apps.commands.deployer", "manager.apps.commands.image_update"
        )
        from manager.apps.commands.deployer import Deployer

        backend = self._backend
        return Deployer(backend.operations, backend.clock, backend.ask_agent)

    @handles(shoal_routes.APP_BINDS)
    async def binds(self, call: Call) -> web.StreamResponse:
        await import_in_thread("manager.apps.commands.request_intents")
        from manager.apps.commands.request_intents import RequestIntents

        intents = RequestIntents(self._backend.operations, self._backend.ask_agent)
        request = await call.body(DeployRequest)
        return call.json(await intents.bind_roots(call.parts["app"], request))

    @handles(shoal_routes.APP_PLAN)
    async def plan(self, call: Call) -> web.StreamResponse:
        deployer = await self._deployer()
        request = await call.body(DeployRequest)
        intent = await deployer.project(call.parts["app"], request)
        await self._check_taken_names(intent)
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
            async with _noting_refusal(backend.operations, app):
                _check_request(request)
                intent = await deployer.project(app, request)
                await self._check_taken_names(intent)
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

    async def _check_taken_names(self, intent: Deploy) -> None:
        """Let a deployer give another app's images only the names that a build may set."""
        if intent.taken and caller_is_limited():
            specs = (intent.app.services[name].spec for name in intent.built)
            tags = (without_digest(image_of(spec)) for spec in specs)
            names = tuple(parse_reference(tag).full for tag in tags)
            await self._backend.checks.admit_names(NameChanges(given=names))

    async def _deploy(
        self,
        call: Call,
        rollout: Follower,
        notices: Iterable[str],
        early: EarlyNotices | None = None,
    ) -> web.StreamResponse:
        """Stream a rollout that may bring new images, and pull those of its cron jobs."""

        async def pull_images(send: Send) -> None:
            if (record := rollout.rollout) is not None:
                await pull_cron_images(self._backend, record.services, send, record.timeout)

        return await roll_out(call, rollout, notices, pull_images, early)

    @handles(shoal_routes.APP_NOTE_FAILED_DEPLOY)
    async def note_failed_deploy(self, call: Call) -> web.StreamResponse:
        await note_failed_deploy(self._backend.operations, call.parts["app"])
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
            async with _noting_refusal(backend.operations, app):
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
            await stream.json(DeployEvent.of(notice))
        await stream.json(DeployEvent(verdict=verdict))
        return stream.response

    @handles(shoal_routes.APP_MARK_FAILED)
    async def mark_failed(self, call: Call) -> web.StreamResponse:
        backend = self._backend
        await mark_failed(
            backend.operations, backend.clock, call.parts["app"], call.parts["number"]
        )
        return call.empty(204)


def _check_request(request: DeployRequest) -> None:
    if request.unbuilt:
        raise InvalidArgument(
            "Unbuilt: only a plan can do without built images", field="Unbuilt"
        )
    if request.email:
        check_ingress(IngressSpec(email=request.email))


@asynccontextmanager
async def _noting_refusal(operations: ClusterOperations, app: str) -> AsyncIterator[None]:
    """Note a refusal as a failed deploy, before the client learns of it and rolls back."""
    try:
        yield
    except Unavailable:  # the client repeats the request
        raise
    except ClusterError:
        try:
            await note_failed_deploy(operations, app)
        except ClusterError as error:
            _log.warning("failed deploy not noted", app=app, reason=str(error))
        raise
