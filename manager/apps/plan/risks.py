"""Finds the risky changes of a planned deploy, edit or rollback. Pure."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from manager.apps.files.served_files import serving_risks
from manager.apps.history.edits_outside_files import edits_of, undone_edits
from manager.apps.history.versions import running_rollout, stored_versions
from manager.apps.intents.kinds import Deploy, Restore, Scale
from manager.apps.networks.shared_networks import joining_risks
from manager.apps.plan.databases.second_writers import second_writer_risks
from manager.apps.plan.placement.left_data import constraint_risks, orphan_risks
from manager.apps.plan.placement.unpinned_data import unpinning_risks
from manager.apps.plan.renamed_app import rename_risks
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.services.service_risks import (
    adopted_paths,
    canary_risks,
    service_risks,
    stop_risks,
)
from manager.apps.volumes.bind_mounts import with_mounts
from manager.apps.volumes.changed_options import device_risks
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.state.view import View, adopted_volumes
from shoal.model.apps.domains import label_routes, own_routes, served_domains
from shoal.model.apps.names import built_image_name, service_key
from shoal.model.apps.risks import RiskKind, RiskyChange, content_risk, service_risk
from shoal.model.apps.versions import VersionState, app_of, short_name
from shoal.model.defaults import image_of, is_job, mounts_in
from shoal.model.formats.image_reference import without_digest
from shoal.model.objects import Service
from shoal.model.shoal_labels import flag_domains
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import Storage, data_mounts
from shoal.model.volumes.database_mounts import database_mounts
from shoal.model.volumes.local_volumes import may_be_same


def deploy_risks(
    view: View, target: Target, steps: Sequence[ServiceStep]
) -> tuple[RiskyChange, ...]:
    """Return the risks of the steps; `view` is the cluster before them."""
    changing = [step for step in steps if step.action is not Action.KEEP]
    risks, released = list[RiskyChange](), frozenset[str]()
    if deploy := target.deploy:
        risks += _other_project(view, deploy) if changing or deploy.is_unbuilt else ()
        risks += rename_risks(view, deploy, [step.spec for step in steps])
        risks += deploy.binds.risks
        risks += serving_risks(deploy.newly_served)
        released = deploy.binds.released
        risks += orphan_risks(view, deploy.orphans, steps)
    risks += _joined_networks(view, target, steps)
    risks += second_writer_risks(view, target.app.name, steps)
    if target.intent.swap is None and not isinstance(target.intent, Restore):
        risks += (*constraint_risks(view, changing), *unpinning_risks(view, changing))
    for step in changing:
        risks += _undone_edits(view, target, step)
        old = step.before and _without_volumes(step.before, released)
        mounts = data_mounts(old.spec, adopted_paths(view, old)) if old is not None else {}
        if step.action is Action.REMOVE:
            risks += _removal(step.spec, mounts, pinning_paths(view, old), steps)
            risks += _lost_domains(view, step.spec, steps)
            continue
        if old is not None:
            own = (*service_risks(view, old, step.spec), *device_risks(old.spec, step.spec))
            is_asked = _asks_for_mounts(view, target, step, mounts)
            risks += (
                replace(risk, only_tells=is_asked and risk.kind == RiskKind.VOLUME_DETACHED)
                for risk in own
            )
            risks += _image_change(
                target, old.spec, step.spec, _kept(view, target, old, mounts)
            )
    app = target.app.name
    if steps and not isinstance(target.intent, Scale):  # a new rollout ends earlier canaries
        risks += canary_risks(view, app)
    removed = [s.before for s in steps if s.before and s.action is Action.REMOVE]
    risks += stop_risks(view, view.services_of_app(app) if target.intent.swap else removed)
    return tuple(dict.fromkeys(_for_correction(view, target, risk) for risk in risks))


def _asks_for_mounts(
    view: View, target: Target, step: ServiceStep, mounts: Mapping[str, Storage]
) -> bool:
    """Whether a rollback plainly asks for the earlier mounts. Named storage keeps its data.

    After a release that has worked, it does not ask for outdated data or an empty database.
    """
    if not (target.restores and step.before and all(s.source for s in mounts.values())):
        return False
    has_worked = any(
        version.state is VersionState.DEPLOYED
        and (spec := version.services.get(step.spec.name)) is not None
        and mounts_in(spec) == mounts_in(step.before.spec)
        for version in stored_versions(view, target.app.name)
    )
    if target.intent.swap is not None or not has_worked:
        return True
    if any(device_risks(step.before.spec, step.spec)):
        return False
    earlier, of_database = data_mounts(step.spec), database_mounts(step.before.spec)
    return not any(
        storage not in earlier.values() and (path in earlier or path in of_database)
        for path, storage in mounts.items()
    )


def _for_correction(view: View, target: Target, risk: RiskyChange) -> RiskyChange:
    """Let a release replace built code whose rollout has ended without its task being ready."""
    app = target.app.name
    if risk.kind != RiskKind.MIGRATION_ENDED or not (target.deploy or target.restores):
        return risk
    built = f"{service_key(built_image_name(app, risk.service))}:latest"
    is_built = any(
        service_key(without_digest(image_of(service.spec))) == built
        for service in view.services_of_app(app)
    )
    return replace(risk, only_tells=is_built and running_rollout(view, app) is None)


def _kept(
    view: View, target: Target, service: Service, mounts: Mapping[str, Storage]
) -> Iterator[Storage]:
    """Yield the data that a rollback does not replace."""
    restored = target.intent.swap.restored if target.intent.swap else ()
    anonymous = record.names if (record := adopted_volumes(view, service)) else {}
    for path, storage in mounts.items():
        name = storage.source or anonymous.get(path, "")
        if not any(may_be_same(volume, name) for volume in restored):
            yield storage


def _without_volumes(service: Service, volumes: frozenset[str]) -> Service:
    if not volumes:
        return service
    mounts = (mount for mount in mounts_in(service.spec) if mount.source not in volumes)
    return replace(service, spec=with_mounts(service.spec, mounts))


def _other_project(view: View, deploy: Deploy) -> Iterator[RiskyChange]:
    new, old = deploy.origin, deploy.previous_origin
    if new is not None and old is not None and not new.is_same_project(old):
        services = view.services_of_app(deploy.app.name)
        yield RiskyChange(
            kind=RiskKind.OTHER_PROJECT,
            only_tells=not any(data_mounts(s.spec, adopted_paths(view, s)) for s in services),
            service="",
            message=(
                f"app {deploy.app.name} was last deployed from {old.description}, and this"
                f" project is in {new.description}. It replaces that app's services and takes"
                " over its volumes. If it is a different project, give it its own name with"
                " --app"
            ),
        )


def _joined_networks(
    view: View, target: Target, steps: Sequence[ServiceStep]
) -> Iterator[RiskyChange]:
    if isinstance(target.intent, Restore):  # a backup's specs have had their networks
        return
    specs = [step.spec for step in steps if step.action is not Action.REMOVE]
    origin = target.deploy.origin if target.deploy else None
    yield from joining_risks(view, target.app.name, origin, specs)


def _undone_edits(view: View, target: Target, step: ServiceStep) -> Iterator[RiskyChange]:
    if target.amends:
        return
    action = "rollback" if target.restores else "deploy"
    advice = "" if target.restores else ". To keep it, make the same change in the project"
    if edits := list(undone_edits(edits_of(view, target.app.name), step.spec_change)):
        text = f"this {action} undoes an edit: {'; '.join(edits)}{advice}"
        yield service_risk(RiskKind.EDIT_UNDONE, step.spec, text)


def _image_change(
    target: Target, before: ServiceSpec, after: ServiceSpec, kept: Iterator[Storage]
) -> Iterator[RiskyChange]:
    """Warn when existing data would be opened by an older or implicitly updated image."""
    storage = next(kept, None)
    old, new = image_of(before), image_of(after)
    if storage is None or old == new:
        return
    (old_tag, _, old_digest), (new_tag, _, new_digest) = old.partition("@"), new.partition("@")
    if target.restores:
        built = built_image_name(target.app.name, short_name(after))
        is_built = old_tag == new_tag and service_key(new_tag) == f"{service_key(built)}:latest"
        if not is_built:
            text = (
                f"it goes back from image {_short(old)} to {_short(new)}, which may not be able"
                f" to read the current data in {storage.description}. Back up the data first"
            )
            yield service_risk(RiskKind.IMAGE_CHANGED, after, text)
    elif (
        target.deploy
        and after.name in target.deploy.resolved_tags
        and old_tag == new_tag
        and old_digest
        and new_digest
    ):
        hold = "set pull_policy: missing"
        if target.app.services[after.name].pull_policy in ("missing", "never"):
            hold = f"set image: {old}"
        text = (
            f"the tag {new_tag} now points to a different image, which may upgrade the data in"
            f" {storage.description} for good. To keep the running image, {hold}"
        )
        yield service_risk(RiskKind.IMAGE_CHANGED, after, text)


def _short(image: str) -> str:
    name, separator, digest = image.partition("sha256:")
    return name + separator + digest[:12]


def _removal(
    spec: ServiceSpec,
    mounts: Mapping[str, Storage],
    written: Mapping[str, str],
    steps: Sequence[ServiceStep],
) -> Iterator[RiskyChange]:
    """Warn if removing a service leaves data that no other service mounts there."""
    if is_job(spec) or not mounts:
        return
    staying = {
        mount
        for step in steps
        if step.action is not Action.REMOVE
        for mount in data_mounts(step.spec).items()
    }
    # A new service with a volume at the same path is probably this one under another name.
    succeeded = {p for s in steps if s.action is Action.CREATE for p in data_mounts(s.spec)}
    for path, storage in mounts.items():
        if path in written:
            text = (
                f"it is removed. Its data in {path} stays in volume {written[path]}, which no"
                " service will use"
            )
        elif not storage.source:
            text = f"it is removed, with the data of its anonymous volume at {path}"
        elif (path, storage) not in staying:
            text = (
                f"it is removed. Its data stays in {storage.description}, which no service of"
                f" this deploy mounts at {path}"
            )
        else:
            continue
        is_kept = bool(storage.source) and path not in succeeded
        risk = service_risk(RiskKind.VOLUME_DETACHED, spec, text, only_tells=is_kept)
        yield content_risk(risk, [storage])


def _lost_domains(
    view: View, spec: ServiceSpec, steps: Sequence[ServiceStep]
) -> Iterator[RiskyChange]:
    """Warn if a removed service has domains that the project's files do not show."""
    app = app_of(spec.labels)
    in_files = () if flag_domains(spec.labels) else own_routes(spec.labels)
    after: dict[str, ServiceSpec | None] = {
        service.spec.name: service.spec for service in view.services_of_app(app)
    }
    after |= {step.spec.name: step.spec_change[1] for step in steps}
    served = served_domains(filter(None, after.values()))
    for route in label_routes(spec.labels):
        if route not in in_files and route.name not in served:
            text = (
                f"it is removed, and no service will serve its domain {route.name}. To move the"
                f" domain, run `shoal domain add {route.name} --app {app} --service SERVICE`"
                " once that service exists"
            )
            yield service_risk(RiskKind.DOMAIN_LOST, spec, text)
