"""What the lifecycle rules need to know about a whole app. Pure."""

from typing import NamedTuple

from manager.member_groups import groups_of_app
from manager.serving import is_deployed_app
from manager.view import View


class AppFacts(NamedTuple):
    """`members`: the names of the services that are members of a cluster."""

    is_deployed: bool = False
    members: frozenset[str] = frozenset()


def facts_of_app(view: View, app: str) -> AppFacts:
    """Scan all settings of an app. The result holds until a spec or version of it changes."""
    if not is_deployed_app(view, app):
        return AppFacts()
    members = (name for group in groups_of_app(view, app) for name in group.services)
    return AppFacts(is_deployed=True, members=frozenset(members))
