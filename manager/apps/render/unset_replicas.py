"""Decides for a service whose Compose file sets no replicas, of which Compose runs one.

A deploy keeps the present number, so that it undoes no `shoal scale`. The exception is a 0 that
only the earlier file has asked for. Reads files, so use a thread.
"""

from shlex import quote

from msgspec.structs import replace

from manager.apps.desired_state.app_state import AppState
from manager.apps.history.edits_outside_files import REPLICAS, edits_in_effect, edits_of
from manager.apps.render.target import Target
from manager.apps.services.service_specs import has_open_replicas
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.manual import with_replicas
from shoal.model.autoscaling.settings import scale_settings
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.formats.wording import counted
from shoal.model.spec.service import ServiceSpec


def with_unset_replicas(view: View, before: AppState, target: Target) -> Target:
    """Return the target of a deploy or an edit, with notices where it differs from Compose."""
    services, notices = dict(target.app.services), list(target.notices)
    for name, service in target.app.services.items():
        present = view.service_named(name)
        if (
            present is None
            or name not in before.release
            or not _keeps(present.spec, service.spec)
        ):
            continue
        count, key = replicas_of(present.spec), short_name(present.spec)
        was_set = before.finder.of(before.release[name].source, present.spec).sets_replicas
        edits = edits_in_effect(edits_of(view, target.app.name), present.spec)
        if was_set and not count and all(edit.setting != REPLICAS for edit in edits):
            services[name] = replace(service, spec=with_replicas(service.spec, 1))
        elif not count or (was_set and count > 1):
            scaling = quote(f"{target.app.name}/{key}=1")
            notices.append(
                f"service {key} keeps its {counted(count, 'replica')}, because the Compose file"
                f" sets no number. For one, run `shoal scale {scaling}`"
            )
    return replace(target, app=replace(target.app, services=services), notices=tuple(notices))


def _keeps(present: ServiceSpec, wanted: ServiceSpec) -> bool:
    """Whether the plan would keep the present number, with no autoscaling before or after."""
    is_autoscaled = scale_settings(present) or scale_settings(wanted)
    return (
        has_open_replicas(wanted) and mode_of(present) is Mode.REPLICATED and not is_autoscaled
    )
