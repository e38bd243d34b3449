"""Follows `depends_on` through an app's services. Pure."""

from collections.abc import Iterable, Mapping

from manager.state.view import View
from shoal.model.apps.versions import AppVersion


def stored_dependencies(view: View, app: str) -> Mapping[str, Mapping[str, str]]:
    """Return each service's dependencies with their conditions, from the newest version."""
    newest = max(
        view.all_keyed(AppVersion, app), key=lambda version: version.number, default=None
    )
    return newest.depends_on if newest is not None else {}


def all_dependencies(direct: Mapping[str, Iterable[str]], name: str) -> list[str]:
    """Return the direct and indirect dependencies of a service, the nearest first."""
    found = [name]
    for service in found:
        found += [other for other in direct.get(service, ()) if other not in found]
    return found[1:]
