"""What the policies need to know about a whole app. Pure."""

from collections.abc import Mapping
from typing import NamedTuple

from manager.state.app_policies.dependencies import stop_order
from manager.state.app_policies.service_data import app_has_data
from manager.state.member_groups import groups_of_app
from manager.state.serving import is_deployed_app
from manager.state.view import View


class AppFacts(NamedTuple):
    """Facts about an app's services.

    Attributes:
        members: the names of the services that are members of a cluster.
        stop_order: by the name of a service, those that stop after it.
    """

    is_deployed: bool = False
    members: frozenset[str] = frozenset()
    has_data: bool = False
    stop_order: Mapping[str, tuple[str, ...]] = frozendict()


def facts_of_app(view: View, app: str) -> AppFacts:
    """Scan all settings of an app. The result holds until a spec or version of it changes."""
    has_data = app_has_data(view, app)
    if not is_deployed_app(view, app):
        return AppFacts(has_data=has_data)
    members = (name for group in groups_of_app(view, app) for name in group.services)
    return AppFacts(
        is_deployed=True,
        members=frozenset(members),
        has_data=has_data,
        stop_order=stop_order(view, app),
    )
