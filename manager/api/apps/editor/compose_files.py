"""Services and apps as Compose files: HTTP handlers over `manager.apps`.

Files are parsed and generated in threads, because a large app takes seconds.
"""

import asyncio
from collections.abc import Iterable, Sequence

import msgspec
from aiohttp import web
from msgspec.structs import replace

from manager.api.apps.early_notices import EarlyNotices
from manager.api.apps.editor.verdicts import timeout_of
from manager.api.apps.rollout_streams import ask_to_confirm, roll_out
from manager.api.backend import Backend
from manager.apps.api_views.service_versions import kept_spec, spec_versions
from manager.apps.commands.deployer import Deployer
from manager.apps.commands.editor import EditedFiles, Editor, EditorSettings, base_of
from manager.apps.commands.editor_settings import editor_settings, value_masks
from manager.apps.commands.request_intents import RequestIntents
from manager.apps.commands.single_changes import owning_app
from manager.apps.compose.app_spec import AppSpec
from manager.apps.files.admin_only_stand_ins import withheld_from_caller, withheld_variables
from manager.apps.files.variable_references import ValueMasks
from manager.apps.history.source_history import app_files
from manager.apps.history.stored_compose_files import file_changes, read_files
from manager.apps.history.versions import missing_app, stored_versions
from manager.apps.intents.kinds import Edit, Rollback
from manager.apps.plan.databases.harmless_changes import remaining_risks
from manager.apps.plan.order.planning import update_downtime
from manager.apps.plan.preview import difference, ingress_notices, preview
from manager.apps.plan.risk_confirmation import UnconfirmedRisks, identified
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.image_pinning import ImagePinner
from manager.apps.render.values import restored_spec
from manager.apps.services.service_specs import named, resolved
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.image_logins import caller_logins
from manager.cluster_objects.lookup import find_service
from manager.store.tables import Tables, tables_of
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.engine_http.response_masking import masked_volume_options
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.deploys import DeployRequest, RollbackRequest
from shoal.model.api.apps.services import AppEdit, Preview, Source
from shoal.model.api.problems import Request
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.files.compose_files import WrittenProject, service_owner
from shoal.model.apps.settings import AppSettings
from shoal.model.apps.versions import app_of
from shoal.model.changes import Group
from shoal.model.defaults import image_of, image_registry
from shoal.model.errors import ClusterError, Conflict, InvalidArgument, NotFound
from shoal.model.formats.numbers import parse_integer
from shoal.model.formats.registry_auth import decode_auth
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


class SourceHandlers:
    """Handlers for Compose file editing. Only `edit` and `keep_text` write."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._operations = backend.operations
        self._view = backend.operations.memory
        self._sealer = backend.operations.sealer
        self._ask_agent = backend.ask_agent
        self._deployer = Deployer(backend.operations, backend.clock, self._ask_agent)

    @handles(shoal_routes.SERVICE_SOURCE)
    async def service(self, call: Call) -> web.StreamResponse:
        (service,), version = await self._services(call), call.text("version")
        if version not in ("", "previous"):
            raise InvalidArgument(f"version: expected 'previous' or nothing, not {version!r}")
        if not version:
            return await self._source(call)
        if service.previous_spec is None:
            raise NotFound(f"service {service.spec.name} does not have a previous spec")
        return await self._earlier_source(call, [service.previous_spec])

    @handles(shoal_routes.APP_SOURCE)
    async def app(self, call: Call) -> web.StreamResponse:
        if number := call.text("version"):
            return await self._earlier_source(
                call, _specs((await self._version(call, number)).app)
            )
        await self._backend.read(call)
        if not self._view.services_of_app(app := call.parts["app"]):
            return call.json(await self._source_of_removed(app))
        return await self._source(call)

    async def _source_of_removed(self, app: str) -> Source:
        """Return a removed app's Compose files, or generate one from its last version."""
        if not (versions := stored_versions(self._view, app)):
            raise missing_app(self._view, app)
        notices = ("The app has no services. Roll back or deploy it again to edit this file.",)
        kept = app_files(self._view, self._sealer, app)
        if kept is None or _is_hidden(kept):
            specs = named(self._view, map(_visible, versions[-1].services.values()))
            return Source(text=await self._text(app, specs), notices=notices)
        settings = await self._settings(await self._copy(), app, kept)
        first, others = kept.merged[0], dict(kept.texts)
        return Source(
            text=others.pop(first, ""),
            name=first,
            others=others,
            variables=settings.shown_variables(kept),
            notices=notices,
        )

    @handles(shoal_routes.SERVICE_PREVIEW, shoal_routes.APP_PREVIEW)
    async def preview(self, call: Call) -> web.StreamResponse:
        source = await call.body(Source)
        editor, edit = await self._edited(call, source)
        body = {"Text": source.text, "Name": source.name, "Others": source.others}
        if editor.app:
            plan = await self._deployer.dry_run(edit.intent)
            changes = tuple(change for change in plan.changes if change.action != "keep")
            send = Request.to(
                shoal_routes.APP_EDIT, {**body, "Base": editor.base}, app=editor.app
            )
            requests = (send,) if changes or edit.to_keep else ()
            shown = Preview(
                difference=(),
                changes=changes,
                notices=plan.plain_notices,
                warnings=plan.warnings,
                requests=requests,
                risks=plan.risks,
                volumes=plan.volumes,
            )
        else:
            (service,) = editor.services
            (spec,) = _specs(edit.intent.app) or named(self._view, [service.spec])
            shown = await self._preview_spec(service, spec)
            if edit.to_keep:
                keep = Request.to(shoal_routes.SERVICE_SAVE_SOURCE, body, id=service.id)
                shown = replace(shown, requests=(*shown.requests, keep))
        notices = tuple(
            dict.fromkeys(
                (
                    *edit.intent.app.notices,
                    *shown.notices,
                    *ingress_notices(self._view, _specs(edit.intent.app)),
                )
            )
        )
        return call.json(replace(shown, difference=edit.difference, notices=notices))

    @handles(shoal_routes.APP_EDIT)
    async def edit(self, call: Call) -> web.StreamResponse:
        request = await call.body(AppEdit)
        if follower := await self._deployer.repeated(call.parts["app"], request.request_id):
            return await roll_out(call, follower, ())
        _, edit = await self._edited(call, request)
        timeout = timeout_of(call)
        intent = replace(
            edit.intent,
            ingress_email="",
            canary=request.canary,
            confirmed=request.confirmed,
            request_id=request.request_id,
        )
        early = EarlyNotices(call)
        try:
            rollout = await self._deployer.begin(intent, timeout, early.announce)
        except UnconfirmedRisks as error:
            return await ask_to_confirm(call, error.risks, early)
        except ClusterError as error:
            return await early.refuse(error)
        return await roll_out(call, rollout, edit.intent.app.notices, early=early)

    @handles(shoal_routes.SERVICE_SAVE_SOURCE)
    async def keep_text(self, call: Call) -> web.StreamResponse:
        editor, edit = await self._edited(call, await call.body(Source))
        if editor.app:
            raise Conflict(
                f"this service is defined in the files of app {editor.app}: edit those"
            )

        def decide() -> tuple[Group, None]:
            owner, now = service_owner(editor.services[0].id), self._backend.clock.now()
            changes = file_changes(self._view, self._sealer, owner, edit.to_keep, now)
            return Group(changes, "Compose files kept"), None

        if edit.to_keep:
            await uninterrupted(self._operations.writer.write(decide))
        return call.empty(204)

    @handles(shoal_routes.SERVICE_VERSIONS)
    async def versions(self, call: Call) -> web.StreamResponse:
        (service,) = await self._services(call)
        return call.json(spec_versions(self._view, service))

    @handles(shoal_routes.SERVICE_PREVIEW_VERSION)
    async def preview_version(self, call: Call) -> web.StreamResponse:
        (service,) = await self._services(call)
        spec = _visible(kept_spec(self._view, service, call.parts["number"]))
        today = await self._copy()
        withheld = await withheld_variables(self._operations, today, app_of(spec.labels))
        spec, notices = await asyncio.to_thread(
            restored_spec, today, self._sealer, spec, withheld
        )
        shown = await self._preview_spec(service, spec)
        return call.json(replace(shown, notices=(*notices, *shown.notices)))

    @handles(shoal_routes.APP_PREVIEW_VERSION)
    async def preview_rollback(self, call: Call) -> web.StreamResponse:
        intent = await self._version(call, call.parts["number"])
        running = self._view.services_of_app(intent.app.name)
        today = named(self._view, [_visible(service.spec) for service in running])
        plan, rendered = await self._deployer.preview(intent)
        restored = named(self._view, map(_visible, _specs(rendered)))
        masks = await self._masks(intent.app.name)
        lines = await asyncio.to_thread(difference, today, restored, masks)
        changes = tuple(change for change in plan.changes if change.action != "keep")
        body = {"Version": intent.version}
        rollback = Request.to(shoal_routes.APP_ROLLBACK, body, app=intent.app.name)
        requests = (rollback,) if changes else ()
        return call.json(
            Preview(
                difference=lines,
                changes=changes,
                notices=plan.plain_notices,
                warnings=plan.warnings,
                requests=requests,
                risks=plan.risks,
                volumes=plan.volumes,
            )
        )

    async def _services(self, call: Call) -> Sequence[Service]:
        await self._backend.read(call)
        if "id" in call.parts:
            return _visible_services([find_service(self._view, call.parts["id"])])
        if services := self._view.services_of_app(call.parts["app"]):
            return _visible_services(services)
        raise missing_app(self._view, call.parts["app"])

    async def _version(self, call: Call, text: str) -> Rollback:
        if (number := parse_integer(text)) is None:
            raise InvalidArgument(f"version: expected a number, not {text!r}")
        return await self._deployer.version(call.parts["app"], RollbackRequest(version=number))

    async def _editor(self, call: Call, *, generated: bool) -> Editor:
        """Return an editor for an app's or service's Compose files."""
        services = await self._services(call)
        app = call.parts.get("app", "")
        today = await self._copy()
        outer = app_of(services[0].spec.labels)
        if not app and not generated and outer:
            kept, members = app_files(today, self._sealer, outer), today.services_of_app(outer)
            if kept and members and not _is_hidden(kept):
                settings = await self._settings(today, outer, kept)
                editor = await asyncio.to_thread(
                    Editor, today, _visible_services(members), outer, kept, settings=settings
                )
                if editor.has_written(services[0]):
                    return editor
        kept = (
            app_files(today, self._sealer, app)
            if app
            else read_files(today, self._sealer, service_owner(services[0].id))
        )
        generated = generated or _is_hidden(kept)
        settings = await self._settings(today, outer, None if generated else kept)
        return await asyncio.to_thread(
            Editor, today, services, app, kept, generated=generated, settings=settings
        )

    async def _copy(self) -> Tables:
        return await asyncio.to_thread(tables_of, self._view.objects())

    async def _settings(
        self, copy: Tables, app: str, kept: WrittenProject | None
    ) -> EditorSettings:
        if not app:
            return EditorSettings()
        found = await asyncio.to_thread(editor_settings, copy, self._sealer, app, kept)
        withheld = await withheld_from_caller(self._operations, app)
        values = {**found.applied.values, **dict.fromkeys(withheld.names)}
        return replace(
            found,
            variables=withheld.covering(found.variables),
            applied=replace(found.applied, values=values),
        )

    async def _masks(self, app: str) -> ValueMasks:
        if self._view.keyed(AppSettings, app) is None:
            return ValueMasks()
        return await asyncio.to_thread(value_masks, await self._copy(), self._sealer, app)

    async def _text(self, app: str, specs: Sequence[ServiceSpec]) -> str:
        """Generate a Compose file, in which stored variables are references."""
        return await asyncio.to_thread((await self._masks(app)).text, specs)

    async def _source(self, call: Call) -> web.StreamResponse:
        return call.json((await self._editor(call, generated=call.flag("generated"))).source())

    async def _earlier_source(
        self, call: Call, specs: Sequence[ServiceSpec]
    ) -> web.StreamResponse:
        is_removed = "app" in call.parts and not self._view.services_of_app(call.parts["app"])
        base = base_of([] if is_removed else await self._services(call), None)
        app = call.parts.get("app") or app_of(specs[0].labels)
        text = await self._text(app, named(self._view, map(_visible, specs)))
        return call.json(Source(text=text, base=base))

    async def _edited(self, call: Call, source: Source) -> tuple[Editor, EditedFiles]:
        editor = await self._editor(call, generated=not source.name)
        edit = await asyncio.to_thread(editor.edit, source)
        intents = RequestIntents(self._operations, self._ask_agent)
        intent = replace(edit.intent, app=await intents.with_volumes_checked(edit.intent.app))
        return editor, replace(edit, intent=await self._pinned(intent, editor.services))

    async def _preview_spec(self, service: Service, spec: ServiceSpec) -> Preview:
        today = await self._copy()
        masks = await self._masks(app_of(service.spec.labels))
        now, ids = self._backend.clock.now(), self._operations.ids
        shown = await asyncio.to_thread(preview, today, service, spec, now, ids, masks)
        stored = resolved(today, spec, service)
        risks = await remaining_risks(
            self._operations, self._ask_agent, service, stored, shown.risks
        )
        app = owning_app(today, service)
        shown = replace(shown, risks=identified(self._sealer, app, risks))
        if not shown.changes:
            return shown
        step = ServiceStep(action=Action.UPDATE, spec=stored, before=service)
        gaps = await update_downtime(today, [step], self._ask_agent, now, ids)
        return replace(shown, warnings=tuple(gaps))

    async def _pinned(self, intent: Edit, services: Sequence[Service]) -> Edit:
        """Pin new images to digests. Like Docker's CLI, only warn if one is missing."""
        images = {service.spec.name: image_of(service.spec) for service in services}
        new = {
            name: wanted
            for name, wanted in intent.app.services.items()
            if image_of(wanted.spec) != images.get(name)
        }
        logins = {
            image_registry(service.spec): login
            for service in services
            if service.spec.name in new
            if (login := decode_auth(registry_auth_of(self._sealer, service)))
        }
        request = DeployRequest(document={}, credentials=logins)
        of_source = caller_logins(self._view, self._sealer, intent.app.name)
        pinner = ImagePinner(
            self._view, self._operations.me, self._ask_agent, request, of_source
        )
        try:
            app = await pinner.pinned(replace(intent.app, services=new))
        except InvalidArgument as error:
            app = replace(intent.app, notices=(*intent.app.notices, str(error)))
        return replace(
            intent, app=replace(app, services={**intent.app.services, **app.services})
        )


def _specs(app: AppSpec) -> list[ServiceSpec]:
    return [service.spec for service in app.services.values()]


def _visible(spec: ServiceSpec) -> ServiceSpec:
    """Mask volume driver options for non-admins, who cannot write such a spec back."""
    if not caller_is_limited():
        return spec
    return msgspec.convert(
        masked_volume_options(msgspec.json.decode(msgspec.json.encode(spec))), ServiceSpec
    )


def _visible_services(services: Iterable[Service]) -> list[Service]:
    return [replace(service, spec=_visible(service.spec)) for service in services]


def _is_hidden(kept: WrittenProject | None) -> bool:
    """Whether to hide stored Compose files with driver options from a non-admin."""
    texts = kept.texts.values() if kept is not None and caller_is_limited() else ()
    return any("driver_opts" in text for text in texts)
