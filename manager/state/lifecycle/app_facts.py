"""What the lifecycle rules need to know about a whole app. Pure."""

from typing import NamedTuple

from manager.state.lifecycle.service_data import app_has_data
from manager.state.member_groups import groups_of_app
from manager.state.serving import is_deployed_app
from manager.state.view import View


class AppFacts(NamedTuple):
    """`members`: the names of the services that are members of a cluster."""

    is_deployed: bool = False
    members: frozenset[str] = frozenset()
    has_data: bool = False


def facts_of_app(view: View, app: str) -> AppFacts:
    """Scan all settings of an app. The result holds until a spec or version of it changes."""
    has_data = app_has_data(view, app)
    if not is_deployed_app(view, app):
        return AppFacts(has_data=has_data)
    members = (name for group in groups_of_app(view, app) for name in group.services)
    return AppFacts(is_deployed=True, members=frozenset(members), has_data=has_data)
