"""Chooses the specs for a definition: a restore has no earlier version to roll back to."""

from collections.abc import Mapping
from typing import NamedTuple

from manager.apps.history.releases import History, Specs, is_of_settings
from shoal.model.apps.versions import VersionState


class LastingRelease(NamedTuple):
    """The specs and the dependencies, by the services' full names."""

    specs: Specs
    depends_on: Mapping[str, Mapping[str, str]]


def lasting_release(history: History) -> LastingRelease:
    """Return what runs, without what an unfinished or failed deploy has not shown to work."""
    last, live = history.versions[-1], history.live
    # A first deploy may have written the database, and not yet what depends on it.
    coming = last.services if last.state is VersionState.UNFINISHED else {}
    deployed = [v for v in history.versions if v.state is VersionState.DEPLOYED]
    # A change of settings succeeds although the deploy before it has left a broken job.
    before = next((v for v in reversed(deployed) if not is_of_settings(v)), last)
    if all(v in deployed for v in history.versions if v.number > before.number):
        return LastingRelease({**coming, **live}, last.depends_on)
    specs = {
        name: history.accepted(name)
        for name in live
        if name in before.services or history.working(name) is not None
    }
    if not specs:  # it replaces all services
        return LastingRelease({**coming, **live}, last.depends_on)
    depends_on = {
        name: (before if name in before.services else last).depends_on.get(name, {})
        for name in specs
    }
    return LastingRelease(specs, depends_on)
