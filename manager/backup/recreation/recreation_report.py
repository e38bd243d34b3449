"""Says what runs in a recreated cluster, and what the user has yet to do. Pure."""

from collections.abc import Callable, Container, Iterator, Mapping
from ipaddress import ip_address
from shlex import join

from manager.apps.history.history_store import read_history
from manager.apps.history.rollback_choice import rollback_advice
from manager.apps.verdict.verdict import Failed, ServiceVerdict, Waiting, Working
from manager.backup.images.status import needed_images, stored_digests, without_copy
from manager.backup.recreation.node_copies import global_users, lacking_volumes, left_over
from manager.backup.recreation.old_nodes import is_old
from manager.backup.recreation.progress import progress_in
from manager.backup.recreation.recreation_steps import awaited_volumes
from manager.backup.take_over import paused_place
from manager.backup.volumes.coverage import all_volumes, written_host_paths
from manager.orchestration.scheduler.volume_hosts import VolumeHosts
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.view import View, awaits_take_over, is_review_app, is_stopped, managers_in
from shoal.model.access.records import AppUser, User
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.service_images import image_names
from shoal.model.apps.versions import AppVersion, VersionState, app_of
from shoal.model.backups.image_backups import ImageRestoreFailure
from shoal.model.backups.recreation import RecreatedService, Recreation, RecreationStatus
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.backups.volume_backups import AppRestore, VolumeSchedule
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.defaults import job_schedule
from shoal.model.formats.wording import first_names
from shoal.model.git.reviews import ReviewApp
from shoal.model.ids import ServiceID
from shoal.model.nodes.plugins import ClusterPlugin
from shoal.model.objects import Service, Task
from shoal.model.replication.records import COPIES, ReplicatedVolume
from shoal.model.run_options import address_ports
from shoal.model.services.constraints import matches, parse_all
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.locations import VolumeClaim

_NAMED = 10


def recreation_status(
    view: View,
    cluster: str,
    record: Recreation,
    absent: Container[str],
    judge: Callable[[Service], ServiceVerdict],
    waiting: Mapping[str, str],
) -> RecreationStatus:
    """`absent` has the digests of the needed images that no node has.

    `waiting` has what each held service waits for, if its app is being started.
    """
    images = [image for image in needed_images(view) if image.digest in absent]
    stored, failure = stored_digests(view), view.keyed(ImageRestoreFailure, SCHEDULED)
    coming = {image.owner for image in images if image.digest in stored}
    restoring = {restore.app for restore in view.all_keyed(AppRestore) if not restore.has_ended}
    restoring |= set(lacking_volumes(view).values())
    plain = _without_second_copy(view, record)
    replicates = len(list(view.nodes())) >= COPIES and awaits_take_over(view)
    lacked = _images_of_idle_services(view)
    gone = sorted({image.owner for image in without_copy(view, images) if image.name in lacked})
    return RecreationStatus(
        cluster_id=cluster,
        backup_taken_at=record.backup_taken_at,
        awaited_images=tuple(sorted(coming.difference(failure.apps if failure else ()))),
        awaited_data=tuple(sorted({v.app for v in awaited_volumes(view)} | restoring)),
        to_replicate=tuple(plain if replicates else ()),
        services=tuple(_services(view, record, judge, waiting)),
        obstacles=tuple(_obstacles(view, record, gone)),
        remarks=(
            *_about_deploys(view, record),
            *_about_reviews(view, record),
            *_about_data(view, record, plain),
            *_about_hosts(view, record),
        ),
    )


def _images_of_idle_services(view: View) -> set[str]:
    """A running service may lack an image too: that of a seed which its volume has had."""
    idle = (service for service in view.services() if not readiness_of(view, service).running)
    return {name for service in idle for name in image_names(service.spec)}


def _services(
    view: View,
    record: Recreation,
    judge: Callable[[Service], ServiceVerdict],
    waiting: Mapping[str, str],
) -> Iterator[RecreatedService]:
    for service in sorted(view.services(), key=lambda each: each.spec.name):
        spec, app = service.spec, app_of(service.spec.labels)
        if spec.name in waiting and service.id in record.held:
            yield RecreatedService(
                name=spec.name, app=app, is_held=True, reason=waiting[spec.name]
            )
            continue
        if is_temporary(spec.labels) or job_schedule(spec) or is_stopped(view, service):
            continue
        if is_review_app(view, app):
            continue
        found = judge(service)
        yield RecreatedService(
            name=spec.name,
            app=app,
            is_ready=isinstance(found, Working),
            is_stuck=isinstance(found, Failed),
            reason="" if isinstance(found, Working) else _reason(view, service, found),
        )


def _reason(view: View, service: Service, found: Waiting | Failed) -> str:
    """Prefer a remedy for what the old cluster had, and the new one lacks."""
    blocked = found.tasks.blocked
    lacked = _unmet_constraint(view, service) or (blocked and _lacked_data(view, blocked))
    return lacked or (found.trouble.message if isinstance(found, Failed) else found.detail)


def _lacked_data(view: View, task: Task) -> str:
    """The scheduler's message would advise bringing back a node of the old cluster."""
    name = task.service_spec.name
    lacked = [volume.name for volume in awaited_volumes(view) if name in volume.services]
    if not lacked or parse_cause(task.status.err).kind is not Why.WAITS_FOR_VOLUME:
        return ""
    hosts = VolumeHosts(view)
    if not (required := hosts.required(task, spreads=False)):
        return ""
    return (
        f"it waits for the data of {', '.join(lacked)}. As a last resort, start it without that"
        f" data: {hosts.advice(task, required).abandon.clause}"
    )


def _unmet_constraint(view: View, service: Service) -> str:
    placement = service.spec.task_template.placement
    for text in placement.constraints if placement is not None else ():
        (constraint,) = parse_all((text,))
        if any(matches(constraint, node) for node in view.nodes()):
            continue
        label = constraint.key.removeprefix("node.labels.")
        if constraint.equal and label != constraint.key:
            add = ("shoal", "node", "label", "NODE", f"{label}={constraint.value}")
            remedy = f"`{join(add)}`"
        else:
            update = ("docker", "service", "update", "--detach", "--constraint-rm", text)
            remedy = f"`{join((*update, service.spec.name))}`, and change it in its project"
        return f"no node meets its constraint {constraint.text}: run {remedy}"
    return ""


def _obstacles(view: View, record: Recreation, without_image: list[str]) -> Iterator[str]:
    if without_image:
        yield (
            f"No backup has the images of {', '.join(without_image)}: run `shoal deploy` in"
            " the project of each."
        )
    if (failure := view.keyed(ImageRestoreFailure, SCHEDULED)) is not None:
        yield f"The images of {', '.join(failure.apps)} could not be fetched: {failure.error}"
    lost = {volume.name for volume in awaited_volumes(view)} | {
        claim.volume
        for claim in view.all_keyed(VolumeClaim)
        if is_old(claim.node_id) and (service := view.service_named(claim.service))
        if not app_of(service.spec.labels)
    }
    if lost:
        yield f"These volumes lack their data: {', '.join(sorted(lost))}."
    yield from _about_stopped(view, record)
    if awaits_take_over(view):
        yield from _about_left_over(view)


def _about_stopped(view: View, record: Recreation) -> Iterator[str]:
    reasons = dict.fromkeys(record.without_data, "its volumes are named after the old nodes")
    for volume in {*lacking_volumes(view), *(v.volume for v in awaited_volumes(view))}:
        why = f"its volume {volume} is not restored on the nodes that can run it"
        reasons |= {s.id: why for s in global_users(view, volume) if s.id in record.held}
    for identity, why in reasons.items():
        if (service := view.service(ServiceID(identity))) is None:
            continue
        name, app = service.spec.name, app_of(service.spec.labels)
        if is_stopped(view, service) and not is_review_app(view, app):
            start = f"shoal app start --app {app}" if app else f"docker service update {name}"
            yield (
                f"Service {name} is stopped, because {why}. To start it without that data:"
                f" `{start}`."
            )


def _about_left_over(view: View) -> Iterator[str]:
    for copy in left_over(view):
        yield (
            f"Volume {copy.description} is only in the backups: it needs a node that has no"
            f" other copy. To restore it, run `shoal app stop {copy.app}`, add a node, repeat"
            f" this command, and start the app. To go on without it: `{TAKE_OVER_COMMAND}`."
        )


def _about_reviews(view: View, record: Recreation) -> Iterator[str]:
    for review in view.all_keyed(ReviewApp):
        services = view.services_of_app(review.own_name)
        if review.is_ending or all(s.created_at > record.created_at for s in services):
            continue
        deploy = join(("shoal", "deploy", "--review", review.name))
        if review.expires is None:
            if awaits_take_over(view):
                yield (
                    f"No backup has review app {review.own_name}. Its git source deploys it"
                    " again after the take-over."
                )
        elif not all(
            readiness_of(view, s).is_ready and not is_stopped(view, s) for s in services
        ):
            yield (
                f"No backup has review app {review.own_name}. Run `{deploy}` in the project of"
                f" {review.app}, or delete it with `shoal app rm {review.own_name}`."
            )


def _without_second_copy(view: View, record: Recreation) -> list[str]:
    claims = view.all_keyed(VolumeClaim)
    restored = {claim.volume for claim in claims if not is_old(claim.node_id)}
    return [
        name
        for name in record.replicated
        if name in restored and view.keyed(ReplicatedVolume, name) is None
    ]


def _about_deploys(view: View, record: Recreation) -> Iterator[str]:
    versions = sorted(view.all_keyed(AppVersion), key=lambda each: (each.app, each.number))
    for app, last in {version.app: version for version in versions}.items():
        is_cut = last.state is VersionState.UNFINISHED and last.created_at < record.created_at
        if is_cut and view.services_of_app(app):
            yield (
                f"The backup was taken before the deploy of {app} version {last.number} had"
                " finished, and no canary is kept. Deploy it again, or if the app does not"
                f" work, run `{rollback_advice(read_history(view, app))}`."
            )


def _about_data(view: View, record: Recreation, plain: list[str]) -> Iterator[str]:
    if plain:
        yield (
            "These volumes had two copies, and have one now. With two nodes that can hold"
            f" them, run `shoal volume replicate {join(plain)}`."
        )
    if record.excluded:
        names = first_names(record.excluded, _NAMED)
        yield f"These volumes began empty, because backups exclude them: {names}."
    if unsaved := progress_in(view).unsaved:
        names = first_names(unsaved, _NAMED)
        yield f"These volumes of global services began empty, as no backup has them: {names}."
    has_volumes = any(not volume.is_excluded for volume in all_volumes(view))
    if has_volumes and not view.all_keyed(VolumeSchedule):
        yield "No schedule backs up the volumes: run `shoal backup schedule --volumes`."
    if paths := sorted({f"{path} ({name})" for path, name in written_host_paths(view)}):
        yield f"No backup has these host paths; copy their files yourself: {', '.join(paths)}."
    if (schedule := view.keyed(BackupSchedule, SCHEDULED)) is None:
        yield (
            "There is no backup schedule: set one with"
            " `shoal backup schedule WHEN --to PLACE --volumes`."
        )
    elif paused_place(view) is not None:
        place = schedule.spec.destination.location
        if place.startswith("/") and len(managers_in(view)) > 1:
            yield (
                f"Before the take-over, make sure that {place} is one directory that all"
                " managers share, not a copy on each."
            )


def _about_hosts(view: View, record: Recreation) -> Iterator[str]:
    present = {pair for node in view.nodes() for pair in node.spec.labels.items()}
    for name, labels in sorted(record.labels.items()):
        if not (unset := [pair for pair in labels.items() if pair not in present]):
            continue
        command = join(("shoal", "node", "label", "NODE", *map("=".join, unset)))
        yield f"No node is named {name}, so none has its labels. To set them: `{command}`."
    for service in view.services():
        yield from _about_ports(view, service)
    if plugins := [plugin.name for plugin in view.all_keyed(ClusterPlugin)]:
        yield f"Install these plugins on a manager again: {', '.join(plugins)}."
    if view.all_keyed(User) or view.all_keyed(AppUser):
        yield (
            "Users and tokens are as in the backup, also those revoked since. Docker contexts"
            " that have an old manager's IP address need that of a new one."
        )
    cluster = view.cluster()
    if cluster is not None and cluster.spec.encryption_config.auto_lock_managers:
        yield (
            "Autolock is on, with the unlock key from the time of the backup. Keep it: `docker"
            " swarm unlock-key` prints it."
        )


def _about_ports(view: View, service: Service) -> Iterator[str]:
    spec = service.spec
    for port in address_ports(spec.labels):
        address = ip_address(port.address)
        if not (address.is_loopback or address.is_unspecified):
            yield (
                f"Service {spec.name} publishes a port on {address}. Unless a new host has that"
                " IP address, change it in the project and deploy."
            )
    ports = spec.endpoint_spec.ports if spec.endpoint_spec is not None else ()
    own = [
        str(p.published_port) for p in ports if p.publish_mode == "host" and p.published_port
    ]
    tasks = (task for task in view.tasks_of_service(service.id) if task.wanted and task.slot)
    nodes = {n.name for t in tasks if t.node_id and (n := view.node(t.node_id))}
    if own and nodes:
        yield (
            f"Service {spec.name} has its host ports ({', '.join(own)}) on"
            f" {', '.join(sorted(nodes))} now."
        )
