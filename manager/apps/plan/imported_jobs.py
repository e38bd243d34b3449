"""Keeps a deploy from repeating work that had ended before Shoal deployed the app. Pure.

`shoal import` stores such a service as a job that runs at its next update. The stack's file
gives another spec, although it is unchanged: Swarm and Shoal fill in different defaults.
"""

from shlex import quote

from msgspec.structs import replace

from manager.apps.plan.reruns import Reruns
from manager.apps.render.target import Target
from manager.apps.services.spec_entries import container_of
from manager.orchestration.tasks.readiness import finished_run
from manager.state.app_policies.role_table import Occasion, command_for, ruling
from manager.state.app_policies.roles import is_older, is_written_by_cli
from manager.state.view import View
from shoal.model.apps.one_shot import job_mode
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.spec_differences import differing_fields
from shoal.model.apps.versions import app_of, short_name
from shoal.model.compose.compose_settings import own_labels
from shoal.model.container import Mount, VolumeOptions
from shoal.model.defaults import endpoint_of, image_of, is_job, job_schedule
from shoal.model.formats.image_reference import parse_reference, without_digest
from shoal.model.objects import Service
from shoal.model.shoal_labels import AT_UPDATES, JOB_SCHEDULE, REBALANCE, SHARE_VOLUMES
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import Placement, Privileges

_ADDED_LABELS = (JOB_SCHEDULE, REBALANCE, SHARE_VOLUMES)


def stays_ended(
    view: View, target: Target, reruns: Reruns, spec: ServiceSpec, present: Service
) -> tuple[bool, str]:
    """Return whether the deploy keeps the present spec in place of `spec`, and a notice."""
    is_waiting = job_schedule(present.spec) == AT_UPDATES
    named = target.deploy.named if target.deploy else ()
    if job_schedule(spec) or spec.name in (*named, *target.forced):
        return False, ""
    if not (is_older(view, present) and (is_waiting or finished_run(view, present))):
        return False, ""
    if not is_written_by_cli(view, present) or reruns.is_due(spec.name):
        return False, ""
    # The import stores a digest, unless it has not found the image. A build gives a new one.
    is_built = target.deploy is not None and spec.name in target.deploy.built
    is_image_unknown = is_waiting and "@" not in image_of(present.spec) and not is_built
    old, new = _comparable(present.spec, spec, has_digests=not is_image_unknown)
    key, because = short_name(spec), ""
    if not is_same_spec(old, new):
        because = f"this changes its {', '.join(differing_fields(old, new))}"
    elif ruling(view, replace(present, spec=spec), Occasion.DEPLOY).runs:
        because = "it is a server"
    elif is_waiting:
        because = reruns.emptied_data(present)
    if not is_waiting:  # `Reruns` tells of it
        return not because, ""
    if because:
        return False, f"{key} had ended in the Swarm, and runs again, because {because}"
    doubt = " Shoal cannot tell whether its image has changed." if is_image_unknown else ""
    return True, (
        f"{key} had ended in the Swarm and is unchanged, so it does not run again.{doubt}"
        f" To run it once, use {command_for('run', spec)}; to deploy it,"
        f" `shoal deploy {quote(key)}`"
    )


def _comparable(
    present: ServiceSpec, wanted: ServiceSpec, *, has_digests: bool
) -> tuple[ServiceSpec, ServiceSpec]:
    """Return both specs without what the import, the Swarm or a deploy has filled in."""
    if is_job(present) and not is_job(wanted):
        wanted = replace(wanted, mode=job_mode(wanted.mode))
    has_update_config = wanted.update_config is not None and not is_job(present)

    def plain(spec: ServiceSpec) -> ServiceSpec:
        template, container = spec.task_template, container_of(spec)
        image = container.image if has_digests else without_digest(container.image)
        container = replace(
            container,
            image=parse_reference(image).tagged().familiar,
            env=tuple(sorted(container.env)),
            privileges=container.privileges or Privileges(),
            mounts=tuple(map(_without_external_driver, container.mounts)),
        )
        placement = replace(template.placement or Placement(), platforms=())
        return replace(
            spec,
            labels={k: v for k, v in own_labels(spec.labels).items() if k not in _ADDED_LABELS},
            task_template=replace(
                template, container_spec=container, placement=placement, force_update=0
            ),
            update_config=spec.update_config if has_update_config else None,
            rollback_config=None,
            endpoint_spec=replace(endpoint_of(spec), mode=endpoint_of(spec).mode or "vip"),
        )

    return plain(present), plain(wanted)


def _without_external_driver(mount: Mount) -> Mount:
    """The import adds the driver and options with which an external volume was created."""
    options = mount.volume_options or VolumeOptions()
    if mount.type != "volume" or app_of(options.labels):
        return mount
    return replace(mount, volume_options=replace(options, driver_config=None))
