"""Makes the intent of `shoal update`, or of a scheduled update, by looking up its tags."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.agents.tag_lookups import TagQueries
from manager.apps.api_views.app import app_status
from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.desired_state.followed_tags import followed_tags
from manager.apps.intents.kinds import UpdateImages
from manager.apps.intents.update import UpdateChoice
from manager.apps.render.image_pinning import ImagePinner, credentials_of
from manager.cluster_objects.image_logins import login_of
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import edit
from manager.state.running_commands import check_admitted, update_kind
from manager.state.view import View
from manager.store.tables import tables_of
from shoal.common.aio.concurrent import run_all
from shoal.model.api.apps.deploys import DeployRequest, UpdateRequest, Verdict
from shoal.model.apps.backup_or_restore import BackupRule
from shoal.model.apps.updates import ScheduledUpdates, update_command
from shoal.model.apps.versions import short_name
from shoal.model.changes import Group
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError, Conflict, InvalidArgument, temporary_code
from shoal.model.formats.image_reference import digest_in
from shoal.model.formats.wording import first_names
from shoal.model.spec.service import ServiceSpec

_NAMED = 5
_AT_ONCE = 4


class FailedLookups(InvalidArgument):
    """Some tags could not be looked up. A schedule may go on without the services `held`."""

    held: frozenset[str] = frozenset()


async def update_intent(
    operations: ClusterOperations,
    ask_agent: AskAgent,
    app: str,
    request: UpdateRequest,
    *,
    is_scheduled: bool = False,
) -> UpdateImages:
    """Return the intent, which has no services if there is nothing to update."""
    await operations.barrier.wait()
    view = await asyncio.to_thread(tables_of, operations.memory.objects())
    check_admitted(view, app, update_kind(is_scheduled=is_scheduled))

    def choose() -> UpdateChoice:
        tags = followed_tags(view, operations.sealer, app)
        return UpdateChoice(view, app, tags, request.services, is_scheduled=is_scheduled)

    choice = await asyncio.to_thread(choose)
    tags = _MovedTags(operations, view, ask_agent, request, only_registries=is_scheduled)
    await run_all(tags.look_up(app, specs) for specs in choice.lookups().values())
    if tags.errors:
        raise _failure(app, choice, tags, is_scheduled=is_scheduled)
    intent = await asyncio.to_thread(choice.intent, tags.pinned)
    backup = BackupRule.REQUIRED if is_scheduled else BackupRule.IF_SCHEDULED
    return replace(
        intent,
        app=replace(intent.app, notices=(*intent.app.notices, *sorted(tags.notices))),
        credentials=credentials_of(intent.app, request.credentials),
        skip_data_check=request.skip_data_check,
        confirmed=() if is_scheduled else request.confirmed,
        request_id=request.request_id,
        backup=BackupRule.NONE if request.no_backup else backup,
        backup_wait=request.backup_wait,
    )


class _MovedTags:
    """Pins the specs whose tags have moved. Any other tag takes only a HEAD request."""

    def __init__(
        self,
        operations: ClusterOperations,
        view: View,
        ask_agent: AskAgent,
        request: UpdateRequest,
        *,
        only_registries: bool,
    ) -> None:
        self._operations, self._view, self._ask_agent = operations, view, ask_agent
        self._logins = request.credentials
        self._only_registries = only_registries
        self._slots = asyncio.Semaphore(_AT_ONCE)
        self.pinned: dict[str, ServiceSpec] = {}
        self.notices: list[str] = []
        self.errors: list[str] = []
        self.lost: set[str] = set()
        self.code = ""

    async def look_up(self, app: str, specs: Sequence[ServiceSpec]) -> None:
        """Look up the tag that the specs share."""
        services = {spec.name: AppService(spec=spec, pull_policy="always") for spec in specs}
        try:
            async with self._slots:
                await self._pin(AppSpec(name=app, services=services))
        except ClusterError as error:
            self.errors.append(f"cannot look up {image_of(specs[0])}: {error}")
            self.lost.update(services)
            self.code = temporary_code(error) or self.code

    async def _pin(self, app: AppSpec) -> None:
        view, me = self._view, self._operations.me
        running = list(filter(None, map(view.service_named, app.services)))
        sealer = self._operations.sealer
        sent = credentials_of(app, self._logins).values()
        login = next(filter(None, sent), "") or login_of(view, sealer, running)
        present = {
            image: await TagQueries(self._ask_agent, me).present(image, login)
            for image in dict.fromkeys(image_of(service.spec) for service in running)
        }
        moved = {
            service.spec.name: app.services[service.spec.name]
            for service in running
            if (tag := present[image_of(service.spec)]).has_moved
            if not (tag.is_local and self._only_registries)
        }
        pinner = ImagePinner(
            view, me, self._ask_agent, DeployRequest(document={}), lambda _: login
        )
        found = await pinner.pinned(replace(app, services=moved), is_update=True)
        digests = {digest_in(image_of(service.spec)) for service in found.services.values()}
        if len(digests | {tag.digest for tag in present.values()}) > 1:
            raise Conflict("the tag has just moved again; try again")
        self.pinned |= {name: service.spec for name, service in found.services.items()}
        self.notices += found.notices


def _failure(
    app: str, choice: UpdateChoice, tags: _MovedTags, *, is_scheduled: bool
) -> FailedLookups:
    """Return the error, with the command for the new images that it leaves out."""
    held = choice.held_back(tags.lost, tags.pinned)
    left = [
        short_name(spec)
        for name, spec in tags.pinned.items()
        if (name in held or not is_scheduled) and not choice.is_rolled_back(spec)
    ]
    lines = sorted(tags.errors)
    if left:
        lines.append(f"to update the other services, run `{update_command(app, left)}`")
    error = FailedLookups.listing(lines).with_code(tags.code)
    error.held = frozenset(held)
    return error


def unchanged_summary(operations: ClusterOperations, intent: UpdateImages) -> str:
    """Describe an update without services. Only what was looked up is called up to date."""
    app = intent.app.name
    specs = [service.spec for service in operations.memory.services_of_app(app)]
    checked = sorted(short_name(spec) for spec in specs if spec.name in intent.checked)
    if not checked:
        return f"No changes: no running service of {app} follows a tag"
    part = f" in {first_names(checked, _NAMED)}" if len(checked) < len(specs) else ""
    return f"No changes: {app} is up to date{part}"


async def finish_unchanged(operations: ClusterOperations, intent: UpdateImages) -> Verdict:
    """End an update without services. It has no version that would end a schedule's problem."""
    await operations.writer.write(lambda: (_ending_refusals(operations.memory, intent), None))
    return Verdict(
        succeeded=True,
        changed=False,
        summary=unchanged_summary(operations, intent),
        status=app_status(operations.memory, intent.app.name, operations.me),
        is_verified=True,
    )


def _ending_refusals(view: View, intent: UpdateImages) -> Group:
    """Forget why scheduled updates of the services that are up to date could not begin."""
    app = intent.app.name
    if (record := view.keyed(ScheduledUpdates, app)) is None:
        return Group(())
    services = dict(record.services)
    for name in intent.checked.intersection(services):
        if (failure := services[name].failure) and failure.refusals:
            services[name] = replace(services[name], failure=None)
    return Group(edit(view, ScheduledUpdates, app, None, services=services))
