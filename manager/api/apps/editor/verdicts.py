"""The `/verify` routes: the checks of `shoal deploy`, for changes without a rollout."""

import asyncio
from datetime import timedelta
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from manager.api.backend import Backend
from manager.apps.api_views.app import service_status
from manager.apps.commands.deployer import MAX_TIMEOUT
from manager.apps.commands.request_check import RequestCheck
from manager.apps.rollout.first_starts import overdue_failures
from manager.apps.rollout.reporting.check_events import send_check
from manager.apps.rollout.reporting.wording import failure_of
from manager.apps.rollout.response_check import silent_services
from manager.apps.services.waiting_notices import waiting_warnings
from manager.apps.verdict.blame import cause_of
from manager.apps.verdict.policy import VERIFY, VOLUME_RESTORE, Policy
from manager.apps.verdict.verdict import Failed, Working, new_watch
from manager.apps.verdict.watcher import Watcher
from manager.cluster_objects.lookup import find_service
from manager.orchestration.tasks.readiness import readiness_of, update_state
from manager.orchestration.tasks.update_rules import ROLLBACK_STATES
from shoal.common.aio.waiting import wait_for_event
from shoal.common.deploy_checks.interfaces import Display
from shoal.common.deploy_checks.verification import unanswered_services
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.deploys import Progress, ServiceFailure, Verdict
from shoal.model.api.apps.status import AppStatus
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.versions import short_name
from shoal.model.apps.warnings import warning_notices
from shoal.model.errors import InvalidArgument, NotFound, PermissionDenied
from shoal.model.ingress.api import IngressSpec
from shoal.model.objects import Service, Task
from shoal.model.rollouts import Trouble
from shoal.model.validate.ingress import check_ingress

_LOOK_SECONDS, _REST_SECONDS = 0.5, 0.05


def timeout_of(call: Call) -> int:
    """Return the `timeout` parameter, as in `shoal deploy`; 0 for the defaults."""
    if not 0 <= (seconds := call.number("timeout", 0)) <= MAX_TIMEOUT:
        raise InvalidArgument(
            f"timeout: must be 0 to {MAX_TIMEOUT} seconds, not {seconds}", field="timeout"
        )
    return seconds


def check_email(email: str) -> None:
    """Refuse an address for Let's Encrypt before a change is made that cannot use it."""
    check_ingress(IngressSpec(email=email))
    if email and caller_is_limited():
        raise PermissionDenied(
            "only an admin can give the email address for certificates: leave it out"
        )


class VerdictHandlers:
    """The `/verify` handlers. Each streams `DeployEvent`s, ending with a verdict."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory
        self._cluster = RequestCheck(backend.operations, backend.clock)

    @handles(shoal_routes.APP_VERIFY)
    async def verify_app(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        status = await self._cluster.app_status(call.parts["app"])
        timeout = timeout_of(call)
        if not status.services:
            raise NotFound(f"app {status.name} not found")
        summary = f"Deployed {status.name} version {status.version}"
        verdict = Verdict(succeeded=True, changed=True, summary=summary, status=status)
        stream = await call.stream("application/json")
        await self._cluster.send_verified(stream.json, verdict, (), timeout)
        return stream.response

    @handles(shoal_routes.SERVICE_VERIFY)
    async def verify_service(self, call: Call) -> web.StreamResponse:
        await self._backend.read(call)
        service, timeout = find_service(self._view, call.parts["id"]), timeout_of(call)
        check = self._check_restored if call.flag("restored") else self._check_service
        stream = await call.stream("application/json")
        work = partial(check, service, timeout)
        await send_check(stream.json, self._verdict_of(service), work)
        return stream.response

    def _verdict_of(self, service: Service) -> Verdict:
        name, tasks = service.spec.name, readiness_of(self._view, service)
        status = service_status(self._view, service, tasks, self._backend.operations.me)
        return Verdict(
            succeeded=True,
            changed=True,
            summary=f"{name} is updated",
            status=AppStatus(name=name, services=(replace(status, name=name),)),
        )

    async def _check_service(self, service: Service, timeout: int, display: Display) -> Verdict:
        name = service.spec.name
        trouble = await self._await_rollout(service, VERIFY, timeout, display)
        verdict = self._verdict_of(find_service(self._view, service.id))
        if trouble:
            display.update(Progress(kind="service", name=name, state="Error", failed=True))
            failures: tuple[ServiceFailure, ...] = (
                ServiceFailure(service=name, message=trouble.message),
            )
            summary = f"the update of {name} has failed"
        else:
            display.update(Progress(kind="service", name=name, state="Updated", done=True))
            services = verdict.status.services
            failures = await unanswered_services(self._cluster, services, display, timeout)
            summary = f"{name} does not respond, and was not rolled back"
        if failures:
            return replace(verdict, succeeded=False, summary=summary, failures=failures)
        return verdict

    async def _check_restored(
        self, service: Service, timeout: int, display: Display
    ) -> Verdict:
        """Judge a service whose volume was replaced, and leave the ingress as it is."""
        name = service.spec.name
        if trouble := await self._await_rollout(service, VOLUME_RESTORE, timeout, display):
            failures = [failure_of(name, trouble, "")]
        else:
            failures, warnings = await silent_services(self._backend.operations, (service,))
            for warning in warnings:
                display.note(warning)
        return replace(
            self._verdict_of(service),
            succeeded=not failures,
            summary=f"{name} {'does not work' if failures else 'works'} on the restored data",
            failures=tuple(replace(failure, service=name) for failure in failures),
        )

    async def _await_rollout(
        self, wanted: Service, policy: Policy, timeout: int, display: Display
    ) -> Trouble | None:
        """Wait for the rollout of this spec; return why it failed, if it has."""
        view, clock, name = self._view, self._backend.clock, wanted.spec.name
        watcher = Watcher(view, replace(policy, timeout=timedelta(seconds=timeout)))
        watch = new_watch(view, wanted, clock.now())
        with view.woken_by(Service, Task) as changed:
            while True:
                changed.clear()
                service = find_service(view, wanted.id)
                if service.spec_version != wanted.spec_version:
                    if update_state(service) not in ROLLBACK_STATES:
                        return Trouble("it was changed by another update in the meantime")
                    return Trouble(
                        f"{cause_of(view, service, watch).message}; it was rolled back"
                    )
                look = watcher.look(service, clock.now())
                if isinstance(look, Working):
                    warnings = waiting_warnings(view, service, look.tasks.waiting)
                    for notice in warning_notices(warnings):
                        display.note(notice)
                    return None
                for overdue in overdue_failures(view, [look], clock.now()):
                    whose = (
                        ""
                        if overdue.service == short_name(service.spec)
                        else f"{overdue.service} is "
                    )
                    return Trouble(f"{whose}{overdue.message}. {overdue.outcome}")
                if isinstance(look, Failed):
                    return look.trouble
                watch = look.watch
                display.update(
                    Progress(kind="service", name=name, state="Updating", detail=look.detail)
                )
                for advice in watcher.new_advice():
                    display.note(advice)
                await asyncio.sleep(_REST_SECONDS)
                await wait_for_event(changed, _LOOK_SECONDS)
