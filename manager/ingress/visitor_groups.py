"""Chooses one version for a visitor, for all of an app's backends that share a domain. Pure.

Whichever backend gets a visitor's first request sets the cookie, and all accept its value.
Canaries and updates have separate cookies: an update moves all visitors to the new version,
which must not send them all to a candidate that is still being judged.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from manager.ingress.version_split import Split, cookie_value
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary, CanaryMode, CanaryPhase
from shoal.model.ingress.domain_label import wildcard_of
from shoal.model.ingress.probes import Version
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout

_ANY = "PathRegexp(`.*`)"
_READ = "(Method(`GET`) || Method(`HEAD`)) && !HeaderRegexp(`Content-Length`, `[1-9]`)"
_FILE = r"PathRegexp(`\.\w+$`)"

Choice = tuple[str, str]
"""A rule, and the Traefik service for the requests that match it."""


def sharing_domains(first: str, domains: Mapping[str, set[str]]) -> set[str]:
    """Return the services that share a domain with `first`, also through others.

    `domains` has those of each service of the app; "" stands for any.
    """
    found, waiting = {first}, [first]
    while waiting:
        own = domains[waiting.pop()]
        for name, others in domains.items():
            if name not in found and (_covers(own, others) or _covers(others, own)):
                found.add(name)
                waiting.append(name)
    return found


def _covers(patterns: set[str], domains: set[str]) -> bool:
    return any(patterns & {"", domain, wildcard_of(domain)} for domain in domains)


class VisitorGroup:
    """The backends that get the same cookies from a browser.

    Args:
        backends: all of them, so that a cookie stays valid when the split that set it ends.
        splits: of those that run two versions.
    """

    def __init__(
        self, view: View, backends: Mapping[str, Service], splits: Iterable[Split]
    ) -> None:
        self._backends = list(backends)
        self._splits = list(splits)
        services = list({service.id: service for service in backends.values()}.values())
        app = app_of(services[0].spec.labels)
        self._canary_cookie = f"shoal-canary-{cookie_value(app)[:8]}"
        self._update_cookie = f"shoal-update-{cookie_value(app)[:8]}"
        release = self._release(view.keyed(AppRollout, app), services)
        records = (view.keyed(Canary, service.id) for service in services)
        self._canaries = [canary for canary in records if canary and canary.rollout == release]
        self._deal = f"{release}-{sum(canary.generation for canary in self._canaries)}"

    def _release(self, rollout: AppRollout | None, services: Sequence[Service]) -> str:
        """Return a name that differs from release to release, so earlier cookies expire."""
        for split in self._splits:
            if split.canary is not None:
                return split.canary.rollout
        if rollout is not None and rollout.is_running:
            return rollout.uid
        return str(sum(service.spec_version for service in services))

    def choices(self, split: Split) -> Iterator[Choice]:
        """Yield the rules for a backend's visitors. Only a read may be repeated."""
        share = self._share(split)
        if share == 0:
            yield _ANY, split.counted("old") if split.has_old else ""
            return
        roles = self._roles(split)
        readers = {side: split.reader(side, role) for side, (role, _) in roles.items()}
        writers = {side: split.writer(side, role) for side, (_, role) in roles.items()}
        if share == 100:
            yield _READ, readers["new"]
            yield _ANY, writers["new"]
            return
        for rule, side in self._assigned(split):
            yield f"({rule}) && {_READ}", readers[side]
            yield rule, writers[side]
        cookie = self._cookies(split)[0]
        # Repeating a GET limits its body, so an update spares the clients of an API.
        repeated = _READ if split.canary is not None else f"({_FILE}) && {_READ}"
        yield repeated, split.weighted("reads", cookie, readers, share)
        yield _ANY, split.weighted("writes", cookie, writers, share)

    def _share(self, split: Split) -> int:
        """Return the new version's share. No candidate gets more than its own."""
        if split.is_updating or not split.has_old:
            return split.share
        if any(
            canary.phase is CanaryPhase.STARTING and canary.mode is CanaryMode.HOLD
            for canary in self._canaries
        ):
            return 0
        return min(other.share for other in self._splits if not other.is_updating)

    def _cookies(self, split: Split) -> tuple[str, ...]:
        """Return the cookies that a backend follows. It sets the first."""
        if split.is_updating:
            return self._update_cookie, self._canary_cookie
        return (self._canary_cookie,)

    def _roles(self, split: Split) -> dict[Version, tuple[str, str]]:
        """Return the names of each side's children, for reads and for writes.

        Visitors of old are assigned again with each updated task, or they would crowd its last.
        """
        step = sum(other.updated for other in self._splits) if split.is_updating else 0
        return {
            "old": (f"old-reader-{self._deal}-{step}", f"old-writer-{self._deal}-{step}"),
            "new": (f"new-reader-{self._deal}", f"new-writer-{self._deal}"),
        }

    def _assigned(self, split: Split) -> Iterator[tuple[str, Version]]:
        """Yield the rules for visitors who have a version, by our cookie or a sticky session.

        A visitor of new may also have a session on old, from a repeated GET or a pause. Before
        the judge has assigned anyone again, a session on new alone is of an earlier canary.
        """
        yield self._has_version(split, "new"), "new"
        yield self._has_version(split, "old"), "old"
        followed = [s for s in self._splits if split.is_updating or not s.is_updating]
        sides: tuple[Version, ...] = ("old",)
        if any(canary.generation for canary in self._canaries):
            sides = ("new", "old")
        for side in sides:
            sessions = filter(None, (other.sessions(side) for other in followed))
            if rules := [has_cookie((name,), servers) for name, servers in sessions]:
                yield " || ".join(rules), side

    def _has_version(self, split: Split, side: Version) -> str:
        roles = self._roles(split)[side]
        children = (f"{role}!{backend}" for backend in self._backends for role in roles)
        return has_cookie(self._cookies(split), children)


def has_cookie(names: Iterable[str], children: Iterable[str]) -> str:
    """Return a rule for requests with a sticky cookie for one of these services or servers."""
    values = "|".join(dict.fromkeys(map(cookie_value, children)))
    escaped = (re.sub(r"[^\w-]", lambda found: rf"\x{{{ord(found[0]):x}}}", n) for n in names)
    return f"HeaderRegexp(`Cookie`, `(^|; *)({'|'.join(escaped)})=({values})(;|$)`)"
