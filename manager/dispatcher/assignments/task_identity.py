"""How the tasks of an app's services are known to other containers. Pure."""

from msgspec.structs import replace

from manager.state.member_groups import groups_of_app
from manager.state.view import View, adopted_volumes, has_one_pinned_replica
from shoal.model.apps.members.groups import MemberGroup
from shoal.model.apps.versions import short_name
from shoal.model.assignment import NetworkService
from shoal.model.defaults import Mode, mode_of, replicas_of, update_rule
from shoal.model.objects import Network, Service
from shoal.model.states import UpdateOrder

GroupsByApp = dict[str, tuple[MemberGroup, ...]]


class TaskIdentities:
    """Adds what the services of `shoal deploy` on one network have beyond those of Swarm.

    `groups` caches the member groups by app, because finding them scans all its settings.
    """

    def __init__(self, view: View, network: Network, groups: GroupsByApp) -> None:
        self._view = view
        self._is_overlay = network.spec.driver == "overlay"
        self._groups = groups

    def added_to(self, listed: NetworkService, service: Service) -> NetworkService:
        """Return the service's entry with its tasks' identity.

        Without further replicas, Compose's name of the first container is an alias, so that
        clients can cache its address.
        """
        spec = service.spec
        prefix = f"{listed.app}-{short_name(spec)}-"
        has_replicas = mode_of(spec) is Mode.REPLICATED and replicas_of(spec) > 1
        first = () if has_replicas else (f"{prefix}1",)
        has_address = self._is_overlay and bool(listed.virtual_ips)
        is_single = has_address and _has_single_task(self._view, service)
        container = spec.task_template.container_spec
        hostname = container.hostname if container is not None else ""
        return replace(
            listed,
            aliases=tuple(dict.fromkeys((*listed.aliases, *first))),
            container_prefix=prefix if has_replicas else "",
            is_single=is_single,
            hostname=hostname if is_single and "{{" not in hostname else "",
            adopts_volumes=has_address and not is_single and has_one_pinned_replica(spec),
            members=self._members(listed) if is_single and listed.holding else (),
        )

    def _members(self, listed: NetworkService) -> tuple[str, ...]:
        if listed.app not in self._groups:
            self._groups[listed.app] = groups_of_app(self._view, listed.app)
        groups = self._groups[listed.app]
        return next((group.services for group in groups if listed.name in group.services), ())


def _has_single_task(view: View, service: Service) -> bool:
    """Whether the service has at most one replica, which stops before its successor starts."""
    spec = service.spec
    if mode_of(spec) is not Mode.REPLICATED or replicas_of(spec) > 1:
        return False
    is_stop_first = update_rule(spec).order is UpdateOrder.STOP_FIRST
    return is_stop_first or adopted_volumes(view, service) is not None
