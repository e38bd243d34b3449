"""Makes intents of the requests to deploy and to roll back, with what the nodes report."""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.commands.request_values import stored_value_notices, with_stored_values
from manager.apps.commands.taken_images import build_notes, taken_images, with_taken_notices
from manager.apps.compose.app_spec import AppSpec
from manager.apps.files.served_files import newly_served
from manager.apps.files.stored_project import SettingsReader
from manager.apps.history.history_store import existing_history
from manager.apps.history.rollback_choice import awaiting_data, rollback_version
from manager.apps.history.service_source import Applied, DeployedProject, ServiceSource
from manager.apps.history.settings import read_settings
from manager.apps.history.source_history import app_files
from manager.apps.intents.caller import of_caller
from manager.apps.intents.deploy import deploy_intent, origin_of, with_reseeded_services
from manager.apps.intents.kinds import (
    Deploy,
    Rollback,
)
from manager.apps.intents.rollback import rollback_intent
from manager.apps.networks.completion import with_networking
from manager.apps.plan.start_checks import StartChecks
from manager.apps.render.image_pinning import ImagePinner, credentials_of
from manager.apps.services.spec_entries import container_of
from manager.apps.volumes.changed_options import with_changed_options
from manager.apps.volumes.external_volumes import missing_volumes
from manager.apps.volumes.project_binds import ProjectBinds
from manager.apps.volumes.volume_options import changed_volumes
from manager.cluster_objects.image_logins import caller_logins
from manager.cluster_objects.operations import ClusterOperations
from manager.state.database_servers import may_be_postgres
from manager.state.view import View
from shoal.common.aio.stalls import awake_time
from shoal.common.compose.stored_secrets import with_stored_secrets
from shoal.common.engine_http.callers import current_caller
from shoal.common.masked_text import masking_errors
from shoal.model.api.apps.deploys import (
    DataRollbackRequest,
    DeployRequest,
    RollbackRequest,
)
from shoal.model.apps.files.project_binds import BindRoot
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.defaults import heartbeat_interval
from shoal.model.errors import InvalidArgument

_REPORT_SECONDS = 4


class RequestIntents:
    """Reads the store and asks nodes and registries. It writes nothing."""

    def __init__(self, operations: ClusterOperations, ask_agent: AskAgent) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._ask_agent = ask_agent

    async def project(self, app: str, request: DeployRequest, settings: View) -> Deploy:
        """Return the intent to deploy a project, with its images pinned."""
        if request.images_from:  # the plan knows the images
            request = replace(request, unbuilt=())
        request, source = await self._with_stored_secrets(app, request, settings)
        with masking_errors(request.variables.stored):
            spec, binds = await self._binds(app, request).resolved()
        of_source = caller_logins(self._memory, self._operations.sealer, app)
        earlier = partial(self._stored_document, app, request)
        spec = with_networking(self._memory, spec, earlier)
        intent = deploy_intent(self._memory, spec, request)
        intent = of_caller(self._memory, intent, current_caller())
        taken = taken_images(self._operations, intent.app, request)
        pinner = ImagePinner(
            self._memory, self._operations.me, self._ask_agent, request, of_source, taken
        )
        checked = await self.with_volumes_checked(intent.app)
        pinned = await pinner.pinned(checked, asked_for=_databases_to_upgrade(intent))
        intent = replace(
            intent,
            app=with_taken_notices(self._memory, pinned, taken) if taken else pinned,
            builds=taken.builds if taken else build_notes(self._operations, pinned, request),
            taken=taken,
            built=pinner.built(intent.app),
            resolved_tags=pinner.resolved_tags(intent.app),
            stale_tags=pinner.stale_tags(),
            sources=dict.fromkeys(intent.app.services, source),
            previous_origin=self._origin(app),
            moved_from=frozenset(request.moved_from),
            newly_served=await newly_served(
                self._memory, self._ask_agent, app, request.sensitive_files or ()
            ),
            binds=binds,
            ingress_login=self._operations.ingress.needed_login(request.credentials),
        )
        intent = with_reseeded_services(self._memory, intent)
        specs = [service.spec for service in intent.app.services.values()]
        warnings = await StartChecks(self._memory, self._ask_agent).port_warnings(specs)
        of_values = await stored_value_notices(
            settings, self._operations.sealer, app, request, specs
        )
        warned = replace(
            intent.app,
            notices=(*intent.app.notices, *of_values),
            warnings=(*intent.app.warnings, *warnings),
        )
        return replace(
            intent, app=warned, credentials=credentials_of(warned, request.credentials)
        )

    async def bind_roots(self, app: str, request: DeployRequest) -> list[BindRoot]:
        """Return the paths of the project whose files a deploy needs."""
        request, _ = await self._with_stored_secrets(app, request, self._memory)
        with masking_errors(request.variables.stored):
            return await self._binds(app, request).roots()

    async def _with_stored_secrets(
        self, app: str, request: DeployRequest, settings: View
    ) -> tuple[DeployRequest, ServiceSource]:
        await self._operations.barrier.wait()
        request = await with_stored_values(self._operations, app, request)
        names = read_settings(settings, self._operations.sealer, app).secret_names
        project = DeployedProject(request.written, request.variables)
        document = with_stored_secrets(request.document, app, names)
        return replace(request, document=document), ServiceSource(
            project, Applied(secrets=names)
        )

    def _binds(self, app: str, request: DeployRequest) -> ProjectBinds:
        return ProjectBinds(self._operations, self._ask_agent, app, request)

    def _stored_document(self, app: str, request: DeployRequest) -> Mapping[str, Any]:
        """Return the app's stored Compose files as a document; empty if they cannot be read."""
        written = app_files(self._memory, self._operations.sealer, app)
        try:
            return SettingsReader(written, request.variables, {}).document() if written else {}
        except InvalidArgument:  # a client of another version may have sent them
            return {}

    def _origin(self, app: str) -> ProjectOrigin | None:
        if (stored := self._memory.keyed(AppOrigin, app)) is not None:
            return stored.origin
        return origin_of(app_files(self._memory, self._operations.sealer, app))

    async def with_volumes_checked(self, app: AppSpec) -> AppSpec:
        """Check external volumes, waiting one heartbeat for newly created ones."""
        app = await self._with_options_checked(
            with_changed_options(self._memory, app), refuses=True
        )
        wait = heartbeat_interval(self._memory.cluster()).total_seconds() + _REPORT_SECONDS
        deadline = awake_time() + wait
        while True:
            refusals, notices = missing_volumes(self._memory, app)
            if not refusals:
                return replace(app, notices=(*app.notices, *notices))
            if awake_time() > deadline:
                raise InvalidArgument.listing(refusals)
            await asyncio.sleep(1)

    async def _with_options_checked(self, app: AppSpec, *, refuses: bool) -> AppSpec:
        """Check the options of the app's volumes against those of the existing volumes.

        With `refuses`, a new mismatch is an error. Otherwise it only gets a notice, as in a
        rollback, and so does a mismatch that the app had before.
        """
        specs = (service.spec for service in app.services.values())
        found = await changed_volumes(self._memory, specs, self._ask_agent)
        if refusals := [change.sentence for change in found if change.is_new and refuses]:
            raise InvalidArgument.listing(refusals)
        notices = (*app.notices, *(change.sentence for change in found))
        return replace(app, notices=notices)

    async def version(self, app: str, request: RollbackRequest) -> Rollback:
        """Return the intent of a rollback."""
        await self._operations.barrier.wait()
        history = existing_history(self._memory, app)
        if isinstance(request, DataRollbackRequest):
            request = replace(request, version=request.version or awaiting_data(history))
        intent = rollback_intent(
            self._memory, rollback_version(history, request.version), request
        )
        return replace(
            intent,
            app=await self._with_options_checked(intent.app, refuses=False),
            credentials=credentials_of(intent.app, request.credentials),
        )


def _databases_to_upgrade(intent: Deploy) -> list[str]:
    """Return the services that may be PostgreSQL, if the deploy has `--upgrade-data`.

    That flag asks for their newest image, which an update leaves out because it does not
    convert the data.
    """
    services = intent.app.services.items() if intent.upgrade_data else ()
    return [name for name, service in services if may_be_postgres(container_of(service.spec))]
