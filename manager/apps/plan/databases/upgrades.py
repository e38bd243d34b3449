"""Plans `shoal deploy --upgrade-data`, and refuses a plain rollback across an upgrade. Pure."""

from collections.abc import Collection, Iterator, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.intents.kinds import DataSwap, Deploy, Rollback
from manager.apps.plan.databases.findings import Effect, Findings, Mismatch
from manager.apps.plan.databases.switches import kept_copies, requesting, switch_for, unfinished
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.volumes.bind_mounts import with_mounts
from manager.state.data_locks import check_unlocked
from manager.state.database_servers import HOME, may_be_postgres
from manager.state.member_groups import group_of
from manager.state.view import View, adopted_volumes
from shoal.model.apps.backup_or_restore import rollback_command
from shoal.model.apps.data_upgrades import UPGRADE_COMMAND, DataSwitch
from shoal.model.apps.risks import RiskKind, RiskyChange, update_risks
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.defaults import is_global, mounts_in
from shoal.model.errors import InvalidArgument
from shoal.model.ids import IdSource
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.shoal_labels import COPIES
from shoal.model.volumes.copies_label import labelled_volumes

_BY_HAND = (
    "save the output of pg_dumpall, deploy the new image with a new named volume, and load the"
    " dump with psql"
)


def with_upgrades(
    view: View, target: Target, plan: DeployPlan, found: Findings, now: datetime, ids: IdSource
) -> tuple[Target, DeployPlan]:
    """Give the intent the swap that converts the data, if it asks for that."""
    intent, app = target.intent, target.app.name
    mismatches = (*found.mismatches, *found.suspected)
    if isinstance(intent, Rollback) and not (intent.swap or intent.skip_data_check):
        _check_rollback(view, intent, plan, found)
    if isinstance(intent, Deploy) and intent.upgrade_data:
        switches = _upgrades(view, intent, plan, found)
        notices = list(map(_notice, switches))
        if switches:
            job = ids.new()
            swap = DataSwap(
                job=job,
                bound=_bound(switches, mismatches),
                retry=UPGRADE_COMMAND,
                change=lambda later: requesting(later, app, job, switches, now),
            )
            intent = replace(intent, swap=swap)
        elif any(change.effect is Effect.CONVERSION for change in found.transitions):
            notices = ["--upgrade-data has no effect: the image converts the data by itself"]
        elif not intent.is_unbuilt:
            notices = ["no data is upgraded: no service changes to a newer major PostgreSQL"]
        plan = replace(plan, notices=(*plan.notices, *notices))
    bound = intent.swap.bound if intent.swap else ()
    moves = {risk for m in mismatches if m.service in bound for risk in _moves(plan, m)}
    risks = tuple(risk for risk in plan.risks if risk not in moves)
    return replace(target, intent=intent), replace(plan, risks=risks)


def _upgrades(
    view: View, intent: Deploy, plan: DeployPlan, found: Findings
) -> list[DataSwitch]:
    app, steps = intent.app.name, {step.spec.name: step for step in plan.services}
    if intent.canary.holds:
        raise InvalidArgument("--upgrade-data cannot be combined with --canary or --preview")
    if (restore := view.keyed(AppRestore, app)) is not None:
        restore.check_ended()
    specs, refusals = [step.spec for step in plan.services], dict[str, str]()
    switches = {s.service: s for s in unfinished(view, app, specs) if not s.source}
    if not switches:
        check_unlocked(view, app)
    mismatches = (*found.mismatches, *found.suspected)
    newer = [m for m in mismatches if float(m.image_major) > float(m.files_major)]
    served = {(m.node_id, m.files) for m in newer if m.is_started}
    servers = [m for m in newer if m.is_started or (m.node_id, m.files) not in served]
    for mismatch in servers:
        step = steps[mismatch.service]
        obstacle = _volume_obstacle(view, step, mismatch) or _service_obstacle(view, step)
        if obstacle := obstacle or _sharing_obstacle(mismatch, servers):
            name = short_name(step.spec)
            refusals[name] = f"service {name}: --upgrade-data cannot convert {obstacle}"
        switches.setdefault(mismatch.service, switch_for(view, mismatch, step.spec))
    bound = _bound(switches.values(), mismatches)
    for spec in (spec for spec in specs if spec.name not in bound):
        container = spec.task_template.container_spec
        for risk in found.risks if container and may_be_postgres(container) else ():
            if risk.service == short_name(spec):
                refusals[risk.service] = f"--upgrade-data cannot convert {risk.message}"
    if refusals:
        raise InvalidArgument.listing(list(refusals.values()))
    return list(switches.values())


def _bound(switches: Collection[DataSwitch], found: Sequence[Mismatch]) -> tuple[str, ...]:
    """Return the switches' services, and the scripts that get the new files with them."""
    volumes = {(switch.node_id, switch.volume) for switch in switches}
    scripts = (m for m in found if not m.is_started)
    sharing = (m.service for m in scripts if (m.node_id, m.files.source) in volumes)
    return tuple(dict.fromkeys((*(switch.service for switch in switches), *sharing)))


def _sharing_obstacle(found: Mismatch, servers: Sequence[Mismatch]) -> str:
    for other in servers:
        is_shared = (other.node_id, other.files) == (found.node_id, found.files)
        if is_shared and other.service != found.service:
            return (
                f"{found.files.description}, which service {other.service} may open too: change"
                " only the server's image in this deploy"
            )
    return ""


def _volume_obstacle(view: View, step: ServiceStep, found: Mismatch) -> str:
    volume, adopted = found.files.source, adopted_volumes(view, step.before)
    if found.files.type != "volume":
        return f"{found.files.description}: {_BY_HAND}"
    if adopted is not None and volume in adopted.names.values():
        return f"an anonymous volume: {_BY_HAND}"
    if view.keyed(ReplicatedVolume, volume) or volume in labelled_volumes(step.spec):
        return (
            f"the replicated volume {volume}. With the old image, deploy without the label"
            f" {COPIES}, and run `shoal volume replicate --off {volume}` as an admin. Then"
            f" upgrade, and run `shoal volume replicate {volume}`"
        )
    if found.new_place is None or found.new_place.source != volume:
        return (
            f"volume {volume}, because PostgreSQL {found.image_major} would keep its data"
            f" outside of it: mount the volume at {HOME} (since version 18), or at PGDATA"
        )
    old_mounts = mounts_in(step.before.spec) if step.before else ()
    if step.action is Action.KEEP or not any(mount.source == volume for mount in old_mounts):
        return (
            f"volume {volume} before the service has run on it, under that name: first deploy"
            f" an image of PostgreSQL {found.files_major}"
        )
    return ""


def _service_obstacle(view: View, step: ServiceStep) -> str:
    if step.before and (group := group_of(view, step.before.spec)):
        return (
            f"a member of cluster {group.name}. With the old image, deploy only the primary,"
            " with --remove-orphans. Then upgrade it, and add the others with new volumes"
        )
    if any(is_global(s) or most_replicas(s) > 1 for s in filter(None, step.spec_change)):
        return "the data of several replicas: with the old image, first deploy 1 replica"
    return ""


def _notice(switch: DataSwitch) -> str:
    return (
        f"volume {switch.volume} is upgraded from PostgreSQL"
        f" {switch.present.major} to {switch.wanted.major}; the old files are kept as volume"
        f" {switch.copy} on {switch.hostname}"
    )


def _moves(plan: DeployPlan, found: Mismatch) -> Iterator[RiskyChange]:
    """Yield the risk of a new mount path, which is right for the volume's new files."""
    for step in plan.services:
        if step.spec.name == found.service and step.before is not None:
            before, after = (
                with_mounts(s, (m for m in mounts_in(s) if m.source == found.files.source))
                for s in (step.before.spec, step.spec)
            )
            risks = update_risks(before, after) if mounts_in(after) else ()
            yield from (risk for risk in risks if risk.kind == RiskKind.VOLUME_DETACHED)


def _check_rollback(view: View, intent: Rollback, plan: DeployPlan, found: Findings) -> None:
    """Refuse even if the files cannot be read now: the record of the upgrade is evidence."""
    app = intent.app.name
    last = {kept.switch.service: kept.switch for kept in kept_copies(view, app)}
    for spec in (step.spec for step in plan.services if step.spec.name in last):
        name, switch = short_name(spec), last[spec.name]
        is_certain = any(m.service == spec.name for m in found.mismatches)
        if not is_certain and any(risk.service == name for risk in found.risks):
            raise InvalidArgument(
                f"service {name}: volume {switch.volume} was changed to the files of PostgreSQL"
                f" {switch.wanted.major}, which version {intent.version} may be unable to open."
                f" `{rollback_command(app, intent.version)}` also returns to the earlier data,"
                " and gives up all later writes. To start it anyway, pass --skip-data-check"
            )
