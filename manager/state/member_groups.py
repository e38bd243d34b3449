"""The member groups of an app, from the cluster's services and configs. Pure."""

from collections import deque
from collections.abc import Container, Iterable, Mapping

from manager.state.view import View
from shoal.model.apps.members.groups import MemberGroup, certain_members, member_groups
from shoal.model.apps.versions import app_of
from shoal.model.ids import ConfigID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec

_Input = tuple[list[ServiceSpec], dict[str, bytes]]
_recent = deque[tuple[_Input, tuple[MemberGroup, ...]]](maxlen=32)
"""Scanning a large app takes over 100 ms, and the scheduler asks in each pass."""


def groups_of_app(view: View, app: str) -> tuple[MemberGroup, ...]:
    """Return the member groups among the services that an app has now."""
    return groups_of_specs(view, (service.spec for service in view.services_of_app(app)))


def group_of(view: View, spec: ServiceSpec) -> MemberGroup | None:
    """Return the group of which a service is a member."""
    groups = groups_of_app(view, app) if (app := app_of(spec.labels)) else ()
    return next((group for group in groups if spec.name in group.services), None)


def groups_of_specs(
    view: View, specs: Iterable[ServiceSpec], unwritten: Mapping[str, bytes] | None = None
) -> tuple[MemberGroup, ...]:
    """Return the member groups among an app's specs. `unwritten` has new configs by name."""
    specs, contents = sorted(specs, key=lambda spec: spec.name), dict[str, bytes]()
    for container in filter(None, (spec.task_template.container_spec for spec in specs)):
        for reference in container.configs:
            if config := view.config(ConfigID(reference.config_id)):
                contents[reference.config_name] = config.data
    given = (specs, {**contents, **(unwritten or {})})
    for known, groups in tuple(_recent):
        if known == given:
            return groups
    groups = member_groups(*given)
    _recent.appendleft((given, groups))
    return groups


def specs_after(
    view: View, app: str, written: Iterable[ServiceSpec], removed: Container[str]
) -> dict[str, ServiceSpec]:
    """Return an app's specs by name, as they are after a deploy."""
    specs = (*(service.spec for service in view.services_of_app(app)), *written)
    return {spec.name: spec for spec in specs if spec.name not in removed}


def is_certain_member(view: View, service: Service) -> bool:
    """Whether the service is certainly the member of a cluster."""
    if (group := group_of(view, service.spec)) is None:
        return False
    others = view.services_of_app(app_of(service.spec.labels))
    return service.spec.name in certain_members(group, {s.spec.name: s.spec for s in others})
