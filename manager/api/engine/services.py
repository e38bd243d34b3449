"""`/services`: HTTP handlers over `manager.cluster_objects.services`."""

from collections.abc import Sequence

from aiohttp import web

from manager.api.backend import Backend
from manager.api.engine.json_cache import JSONCache
from manager.api.engine.wire.envelope import Json
from manager.api.engine.wire.services import service_json
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.plan.databases.harmless_changes import remaining_risks
from manager.apps.services.password_risks import password_risks
from manager.apps.services.service_risks import service_risks
from manager.apps.volumes import dockerenv_survey
from manager.apps.volumes.volume_options import changed_volumes
from manager.cluster_objects.list_filters import SERVICE_FILTERS, list_services
from manager.cluster_objects.lookup import find_service
from manager.cluster_objects.service_checks.autoscaled_services import shown_replicas
from manager.cluster_objects.service_checks.spec_defaults import as_swarm_reads
from manager.cluster_objects.services import ServiceUpdate
from manager.state.app_policies.dockerenv import default_of
from manager.state.serving import TaskCounts, count_tasks
from manager.volumes.replication.notices import replication_notices
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.versions import Version
from shoal.model.api.routes import docker_routes
from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer
from shoal.model.objects import Service
from shoal.model.problems.hidden_clients import hidden_client_warnings
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.task import task_warnings
from shoal.model.volumes.local_volumes import volume_warnings

_AUTH = "X-Registry-Auth"


class ServiceHandlers:
    """The handlers of services."""

    def __init__(self, backend: Backend, versions: VersionRecorder) -> None:
        self._backend = backend
        memory = backend.operations.memory
        self._versions = versions
        self._plain = JSONCache(memory, _service_with_context)
        self._counted = JSONCache(memory, _service_with_context)

    @handles(docker_routes.SERVICE_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        filters = call.filters(SERVICE_FILTERS)
        view = (await self._backend.read(call)).memory
        listed = list_services(view, filters)
        if call.flag("status"):
            counted = (
                (
                    service,
                    (call.version, count_tasks(view, service), shown_replicas(view, service)),
                )
                for service in listed
            )
            return await call.json_list(self._counted.encoded(counted))
        return await call.json_list(
            self._plain.encoded(
                (service, (call.version, None, shown_replicas(view, service)))
                for service in listed
            )
        )

    @handles(docker_routes.SERVICE_INSPECT)
    async def inspect(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        service = find_service(view, call.parts["id"])
        return call.json(
            service_json(
                service,
                call.version,
                defaults=call.flag("insertDefaults"),
                replicas=shown_replicas(view, service),
            )
        )

    @handles(docker_routes.SERVICE_CREATE)
    async def create(self, call: Call) -> web.StreamResponse:
        spec = as_swarm_reads(await call.body(ServiceSpec))
        auth = call.request.headers.get(_AUTH, "")
        ignored = await self._ignored_volume_options(spec)
        view = self._backend.operations.memory
        survey = await dockerenv_survey.survey_users(view, [spec], self._backend.ask_agent)
        choice = dockerenv_survey.choose_default(spec, survey)
        notices = [*replication_notices(view, None, spec), *choice.warnings]
        service_id = await self._versions.create(spec, auth, choice.default)
        return call.json(
            {"ID": service_id, "Warnings": [*_warnings(spec), *ignored, *notices] or None}, 201
        )

    @handles(docker_routes.SERVICE_UPDATE)
    async def update(self, call: Call) -> web.StreamResponse:
        spec = as_swarm_reads(await call.body(ServiceSpec))
        request = ServiceUpdate(
            spec=spec,
            version=version_of(call),
            registry_auth=call.request.headers.get(_AUTH, ""),
            registry_auth_from=call.text("registryAuthFrom"),
            rollback=call.text("rollback"),
        )
        ignored = await self._ignored_volume_options(spec)
        before, after = await self._versions.update(call.parts["id"], request)
        view = self._backend.operations.memory
        of_passwords = password_risks(
            view, view, self._backend.operations.sealer, before, after
        )
        found = (*service_risks(view, before, after), *of_passwords)
        operations, ask = self._backend.operations, self._backend.ask_agent
        risks = [
            r.message for r in await remaining_risks(operations, ask, before, after, found)
        ]
        notices = list(replication_notices(view, before.spec, after))
        if dockerenv_survey.adds_volumes(before.spec, after):
            survey = await dockerenv_survey.survey_users(view, [after], self._backend.ask_agent)
            default = default_of(view, before)
            notices += dockerenv_survey.added_volume_warnings(
                before.spec, after, default, survey
            )
        return call.json({"Warnings": [*_warnings(spec), *ignored, *notices, *risks] or None})

    async def _ignored_volume_options(self, spec: ServiceSpec) -> Sequence[str]:
        """Warn about volume options that are ignored because the volume already exists."""
        backend = self._backend
        found = await changed_volumes(
            backend.operations.memory, [spec], backend.ask_agent, only_new=True
        )
        return [mismatch.sentence for mismatch in found]

    @handles(docker_routes.SERVICE_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        if call.texts("confirmed"):  # Docker's clients send none, and are not stopped
            await self._require_consent(call)
        await self._versions.remove(call.parts["id"])
        return call.empty(200)

    async def _require_consent(self, call: Call) -> None:
        await import_in_thread("manager.api.query_consent")
        await import_in_thread("manager.apps.plan.container_data")
        from manager.api.query_consent import require_query_consent
        from manager.apps.plan.container_data import removal_risks

        operations = self._backend.operations
        await operations.barrier.wait()
        service = find_service(operations.memory, call.parts["id"])
        risks = await removal_risks(operations.memory, service, self._backend.ask_agent)
        require_query_consent(operations, call, risks)


def _service_with_context(
    service: Service, context: tuple[Version, TaskCounts | None, int | None]
) -> Json:
    version, counts, replicas = context
    return service_json(service, version, counts=counts, replicas=replicas)


def version_of(call: Call) -> int:
    """Return `?version=`, the version of the object that the client read before its update."""
    text = call.text("version")
    number = parse_integer(text)
    if number is None:
        kind = call.path.split("/")[1].removesuffix("s")
        raise InvalidArgument(
            f"invalid {kind} version '{text}': an update must name the version it read",
            field="version",
        )
    return number


def _warnings(spec: ServiceSpec) -> list[str]:
    """Return warnings about settings that are accepted but have no effect, or are unsafe."""
    return [
        *map(str, task_warnings(spec.task_template)),
        *volume_warnings(spec),
        *hidden_client_warnings(spec),
    ]
