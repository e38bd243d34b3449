"""Stops a plan whose own images have changed files that a volume would hide."""

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.agents.tag_lookups import TagQueries, is_in_namespace_of, shows_private_image
from manager.apps.plan.databases.evidence import login_for
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.volumes.hidden_files import (
    FilledMount,
    Finding,
    HiddenFileSurvey,
    accepted_mounts,
    check_refreshes,
    expected_refreshes,
    filled_mounts,
)
from manager.cluster_objects.operations import ClusterOperations
from manager.state.member_groups import specs_after
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError
from shoal.model.formats.image_reference import parse_reference
from shoal.model.rollouts import AppRollout


async def with_hidden_files(
    view: View, target: Target, plan: DeployPlan, operations: ClusterOperations, ask: AskAgent
) -> DeployPlan:
    """Add a risk for each such mount. One that the owner has accepted before is only told."""
    steps = [step for step in plan.services if _gets_new_image(target, step)]
    mounts = [(step, filled_mounts(view, step.before, step.spec)) for step in steps]
    app = target.app.name
    if not (any(filled for _, filled in mounts) or expected_refreshes(view, app)):
        return plan
    earlier = await check_refreshes(view, app, ask)
    written = [step.spec for step in plan.services if step.action is not Action.REMOVE]
    removed = {step.spec.name for step in plan.services if step.action is Action.REMOVE}
    survey = HiddenFileSurvey(view, specs_after(view, app, written, removed).values(), ask)

    async def search(step: ServiceStep, filled: list[FilledMount]) -> list[Finding | None]:
        login = login_for(view, operations.sealer, step, step.spec)
        if not await _is_own_image(target, step, login, TagQueries(ask, operations.me)):
            return []
        return await run_all(survey.before_start(m, operations.me, login) for m in filled)

    searches = await run_all(search(step, filled) for step, filled in mounts if filled)
    findings = [finding for found in searches for finding in found if finding is not None]
    if _is_repeated(view, target, plan):
        names = {spec.name for spec in written}
        findings += (f for f in earlier.findings if f.names and f.mount.spec.name in names)
    accepted, refreshes = accepted_mounts(view, app), list(earlier.open)
    risks: dict[str, RiskyChange] = {}
    lasting = set[str]()
    for finding in findings:
        mount = finding.mount
        if finding.is_refreshed:
            if not mount.among(refreshes):
                refreshes.append(mount.refresh)
            continue
        text, is_accepted = survey.text(finding), mount.key in accepted
        risk = service_risk(RiskKind.VOLUME_UNCHANGED, mount.spec, text, only_tells=is_accepted)
        risks.setdefault(mount.key, risk)
        if not finding.is_unanswered:
            lasting.add(mount.key)
    return replace(
        plan,
        risks=(*plan.risks, *risks.values()),
        hiding_mounts=tuple(sorted(lasting)),
        refreshes=tuple(refreshes),
    )


def _is_repeated(view: View, target: Target, plan: DeployPlan) -> bool:
    """Whether a deploy starts nothing that could still refresh a volume."""
    last = view.keyed(AppRollout, target.app.name)
    is_idle = last is None or last.result is not None
    is_unchanged = all(step.action is Action.KEEP for step in plan.services)
    awaits_build = any(service.awaits_build for service in target.app.services.values())
    return target.deploy is not None and is_idle and is_unchanged and not awaits_build


def _gets_new_image(target: Target, step: ServiceStep) -> bool:
    service = target.app.services.get(step.spec.name)
    if step.action in (Action.KEEP, Action.REMOVE) or service is None or service.awaits_build:
        return False
    return step.before is None or image_of(step.before.spec) != image_of(step.spec)


async def _is_own_image(
    target: Target, step: ServiceStep, login: str, tags: TagQueries
) -> bool:
    """Whether the image is built or loaded in the cluster, private, or of the login's user."""
    if target.deploy and step.spec.name in target.deploy.built:
        return True
    image = image_of(step.spec)
    reference = parse_reference(image)
    if is_in_namespace_of(login, reference):
        return True
    try:
        return (await tags.present_to_anyone(image)).is_local
    except ClusterError as error:
        return shows_private_image(error, reference)
