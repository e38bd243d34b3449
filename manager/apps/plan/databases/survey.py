"""Finds the databases that a plan would start on files of another version."""

from collections.abc import Sequence

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.intents.kinds import Restore, Rollback
from manager.apps.plan.databases import wording
from manager.apps.plan.databases.comparison import Comparison, Versions
from manager.apps.plan.databases.evidence import Evidence, login_for
from manager.apps.plan.databases.findings import Findings, Mismatch, Transition
from manager.apps.plan.databases.sites import Layout, Site, data_targets, sites_of
from manager.apps.plan.databases.transitions import (
    postgres_transition,
    series_transition,
    unread_transition,
)
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.cluster_objects.operations import ClusterOperations
from manager.state.database_servers import (
    Product,
    launch_settings,
    may_be_postgres,
    server_of,
)
from manager.state.view import View, adopted_volumes, is_lost
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.aio.concurrent import run_all
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.defaults import image_of
from shoal.model.programs.image_launch import ImageLaunch
from shoal.model.shoal_labels import PIN_VOLUMES, is_on
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.volumes.data_mounts import data_mounts


async def survey_databases(
    view: Tables, target: Target, plan: DeployPlan, operations: ClusterOperations, ask: AskAgent
) -> Findings:
    """Return the findings. No node is asked about a service that starts as it did before."""
    pairs = ((step, _as_update(step, plan)) for step in plan.services)
    steps = [pair for pair in pairs if any(_needs_check(view, target, step) for step in pair)]
    if not steps or isinstance(target.intent, Restore):
        return Findings()
    after = Draft(view)
    after.apply((*plan.all_changes, *plan.placement_changes))
    survey = _Survey(view, plan.services, operations, Evidence(operations.me, ask))
    is_rollback = isinstance(target.intent, Rollback)
    checks = (
        survey.check(update, site, is_rollback=is_rollback)
        for step, update in steps
        for site in sites_of(after, step, update.before)
    )
    found = dict.fromkeys(await run_all(checks))
    return Findings(
        mismatches=tuple(finding for finding in found if isinstance(finding, Mismatch)),
        suspected=tuple(survey.suspected),
        risks=tuple(finding for finding in found if isinstance(finding, RiskyChange)),
        transitions=tuple(finding for finding in found if isinstance(finding, Transition)),
    )


def _as_update(step: ServiceStep, plan: DeployPlan) -> ServiceStep:
    """Treat a new service that takes the files of a removed one as that service, renamed."""
    removed = [
        other
        for other in plan.services
        if step.before is None and other.action is Action.REMOVE and other.before
        if set(data_mounts(other.before.spec).values()).intersection(step.new_storage)
    ]
    # A helper, such as one for backups, may have mounted the files too.
    return (
        replace(step, before=max(removed, key=step.has_program_of).before) if removed else step
    )


def _needs_check(view: View, target: Target, step: ServiceStep) -> bool:
    container, wanted = step.spec.task_template.container_spec, target.app.services
    if step.action is Action.KEEP and target.deploy and target.deploy.upgrade_data:
        return container is not None and may_be_postgres(container)
    if step.action in (Action.KEEP, Action.REMOVE) or container is None:
        return False
    if step.spec.name in wanted and wanted[step.spec.name].awaits_build:
        return False
    if not any(data_targets(step.spec).values()) and not adopted_volumes(view, step.before):
        return False
    if step.before is None:
        return may_be_postgres(container)
    return _start_of(step.before.spec) != _start_of(step.spec)


def _start_of(spec: ServiceSpec) -> tuple[object, ...]:
    container = spec.task_template.container_spec
    return container and launch_settings(container), data_targets(spec)


class _Survey:
    def __init__(
        self,
        view: View,
        steps: Sequence[ServiceStep],
        operations: ClusterOperations,
        evidence: Evidence,
    ) -> None:
        self._view = view
        self._steps = steps
        self._sealer = operations.sealer
        self._evidence = evidence
        self.suspected: list[Mismatch] = []

    async def check(
        self, step: ServiceStep, site: Site, *, is_rollback: bool
    ) -> Mismatch | RiskyChange | Transition | None:
        # The node has the old image, so other programs cost no request to a registry.
        old_login = self._login(step, step.before.spec) if step.before else ""
        old_image = await self._image(site, site.old, old_login) if site.old else None
        old = server_of(site.old.container, old_image) if site.old else None
        is_old_unread = old_image is None and self._has_run(step, site)
        if old is None and not (is_old_unread or may_be_postgres(site.new.container)):
            return None
        new_image = await self._image(site, site.new, self._login(step, step.spec))
        new = server_of(site.new.container, new_image)
        found: Mismatch | Transition | str | None = None
        if new is not None:
            comparison = Comparison(step.spec.name, site, old, new)
            if new.product is Product.POSTGRES:
                found = await self._of_postgres(step, comparison)
            else:
                found = series_transition(step.spec, comparison, is_rollback=is_rollback)
        if not found and new_image is None:
            found = unread_transition(step.spec.name, site, old, new, is_new_read=False)
        if not found and is_old_unread:
            found = unread_transition(step.spec.name, site, old, new, is_new_read=True)
        if isinstance(found, Mismatch):
            return found
        if not found or not is_on(step.spec.labels, PIN_VOLUMES, default=True):
            return None
        if isinstance(found, Transition):
            return found
        return service_risk(RiskKind.DATABASE_VERSION, step.spec, found)

    async def _image(self, site: Site, layout: Layout, login: str) -> ImageLaunch | None:
        return await self._evidence.image(site.node, layout.container.image, login)

    def _has_run(self, step: ServiceStep, site: Site) -> bool:
        """Whether the old image may have used the files. One that was never pulled has not."""
        if step.before is None:
            return False
        return is_lost(site.node) or any(
            task.status.state in (TaskState.RUNNING, TaskState.SHUTDOWN)
            and image_of(task.service_spec) == image_of(step.before.spec)
            for task in self._view.tasks_of_service(step.before.id)
        )

    def _login(self, step: ServiceStep, spec: ServiceSpec) -> str:
        return login_for(self._view, self._sealer, step, spec)

    async def _of_postgres(
        self, step: ServiceStep, comparison: Comparison
    ) -> Mismatch | Transition | str | None:
        node, places = comparison.site.node, comparison.places_to_read
        answers = await run_all(self._evidence.versions(node, place) for place in places)
        versions = {p: major for answer in answers for p, major in (answer or {}).items()}
        found = self._of_major(step, comparison, versions, is_read=None not in answers)
        return found or postgres_transition(step.spec, comparison, versions)

    def _of_major(
        self, step: ServiceStep, comparison: Comparison, versions: Versions, *, is_read: bool
    ) -> Mismatch | str:
        """Return what is certain, or else the text of a risk; "" if there is neither."""
        node, new = comparison.site.node, comparison.new
        change = comparison.apparent_change()
        if not is_read and comparison.place not in versions:
            return change and wording.unchecked(change, wording.why_unread(node))
        if not new.version:
            return wording.UNKNOWN_IMAGE if versions and comparison.has_other_image else ""
        if (mismatch := comparison.mismatch(versions)) is None:
            if not versions and change and (new.doubt or new.may_redirect):
                return wording.unchecked(change, "its data directory is not known")
            return ""
        if not (doubt := comparison.doubt_about(mismatch) or self._preparer(step, mismatch)):
            return mismatch
        if (
            mismatch.files_major == new.version
            and not new.upgrades
            and not comparison.has_moved
        ):
            return ""  # a script finds the files as it did before
        self.suspected.append(mismatch)
        return wording.doubtful(mismatch, node.hostname, doubt)

    def _preparer(self, step: ServiceStep, mismatch: Mismatch) -> str:
        """Name a dependency that writes to the files first, such as a job with pg_upgrade."""
        awaited = {dependency.service for dependency in step.depends_on}
        for other in self._steps:
            sources = {storage.source for storage in data_mounts(other.spec).values()}
            runs = other.spec.name in awaited and other.action is not Action.KEEP
            if runs and mismatch.files.source in sources:
                return f"service {short_name(other.spec)} may convert the files first"
        return ""
