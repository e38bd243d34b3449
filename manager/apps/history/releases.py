"""An app's versions, grouped into releases, with what has worked. Pure.

A *release* is what a version has apart from settings, replicas and restarts. It is written as a
number for each service: that of the version which introduced the service's code.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from shoal.model.apps.scale import are_same_specs, is_same_spec, spec_digest
from shoal.model.apps.spec_journal import Outcome, SpecEntry, Writer
from shoal.model.apps.version_ledger import AppLedger, Attempt, VersionFacts
from shoal.model.apps.versions import (
    EDIT,
    ENGINE_API,
    SHOAL_DEPLOY,
    UPDATES,
    AppVersion,
    VersionState,
)
from shoal.model.defaults import job_schedule
from shoal.model.spec.service import ServiceSpec

KEPT_VERSIONS = 10
KEPT_RELEASES = 10

Specs = Mapping[str, ServiceSpec]
Release = Mapping[str, int]


class Lag(NamedTuple):
    """The services that lack a release, and those that lack a value, which others have."""

    behind: tuple[str, ...] = ()
    stale: tuple[str, ...] = ()


class History(Struct, frozen=True, kw_only=True):
    """`versions` are in the order of their numbers. `live` and `journals` are by service."""

    app: str
    versions: tuple[AppVersion, ...]
    ledger: AppLedger
    live: Specs
    journals: Mapping[str, Sequence[SpecEntry]]

    @property
    def last_number(self) -> int:
        return self.versions[-1].number if self.versions else 0

    @property
    def current(self) -> AppVersion | None:
        """The version that the services have; None if they have parts of several."""
        return self.matching(self.live)

    @property
    def current_number(self) -> int:
        return version.number if (version := self.current) is not None else 0

    @property
    def running_number(self) -> int:
        """The current version; in a partly updated app, the newest one that a service has."""
        holders = filter(None, map(self.holder, self.live.values()))
        return self.current_number or max((version.number for version in holders), default=0)

    def numbered(self, number: int) -> AppVersion | None:
        return next((version for version in self.versions if version.number == number), None)

    def facts(self, version: AppVersion) -> VersionFacts:
        return self.ledger.versions[version.number]

    def release(self, version: AppVersion) -> Release:
        return dict(zip(sorted(version.services), self.facts(version).releases, strict=True))

    def source_number(self, version: AppVersion, name: str) -> int:
        """Return the version with which the service's files and values are stored."""
        numbers = self.facts(version).sources
        return numbers[sorted(version.services).index(name)] if numbers else version.number

    def matching(self, specs: Specs) -> AppVersion | None:
        same = [v for v in reversed(self.versions) if are_same_specs(v.services, specs)]
        # A version that failed for its replicas alone does not run.
        meant = (v for v in same if v.state is not VersionState.FAILED or v.services == specs)
        return next(meant, same[0] if same else None)

    def holder(self, spec: ServiceSpec | None) -> AppVersion | None:
        """Return the newest version that has a spec, if possible one that has not failed."""
        found = None
        for version in reversed(self.versions):
            if spec is not None and is_same_spec(version.services.get(spec.name), spec):
                if version.state in (VersionState.DEPLOYED, VersionState.UNFINISHED):
                    return version
                found = found or version
        return found

    def release_number(self, spec: ServiceSpec | None) -> int:
        """Return one spec's part of a release; 0 if no version has the spec."""
        version = self.holder(spec)
        return self.release(version)[spec.name] if version and spec else 0

    def release_of(self, specs: Specs) -> Release:
        if (version := self.matching(specs)) is not None:
            return self.release(version)
        return {name: self.release_number(spec) for name, spec in specs.items()}

    def working(self, name: str) -> ServiceSpec | None:
        """Return the service's last spec that worked."""
        version = self.numbered(self.ledger.working.get(name, 0))
        return version.services.get(name) if version is not None else None

    def accepted(self, name: str) -> ServiceSpec:
        """Return the service's last spec that worked, or was deployed without being run."""
        spec, found = self.live[name], self.working(name)
        if job_schedule(spec):
            return self._accepted_scheduled(spec)
        if found is None or is_same_spec(found, spec):
            return spec
        for entry in reversed(self.journals[name]):
            if entry.outcome in (Outcome.WORKED, Outcome.FAILED) or entry.by is Writer.UNDO:
                break
            version = self.numbered(entry.app_version)
            is_deployed = version is not None and version.state is VersionState.DEPLOYED
            if version is not None and is_deployed and name in self.facts(version).untried:
                return spec if entry is self.journals[name][-1] else version.services[name]
        return found

    def _accepted_scheduled(self, spec: ServiceSpec) -> ServiceSpec:
        """A cron job may wait long for a run. It loses only untried values that have failed."""
        name, release = spec.name, self.release_number(spec)
        same = [v for v in self.versions if self.release(v).get(name) == release]
        doubtful = [
            version.services[name]
            for version in same
            if version.state is VersionState.FAILED and is_of_settings(version)
            if name in self.facts(version).untried
        ]
        failed = {
            entry.digest for entry in self.journals[name] if entry.outcome is Outcome.FAILED
        }
        specs = (version.services[name] for version in reversed(same))
        earlier = (other for other in specs if spec_digest(other) not in failed)
        return next(
            (
                known_spec
                for known_spec in (spec, *earlier)
                if not any(is_same_spec(known_spec, other) for other in doubtful)
            ),
            spec,
        )

    def worked(self) -> list[AppVersion]:
        """Return the versions that show that their release works, oldest first.

        A broken service that is still there does not count against a deploy that left it out,
        nor against any release if it has never worked: a rollback would leave it alone too.
        A rollback that has restored its services counts once another deploy has followed it.
        A partly updated app counts if a hotfix or a rollback gave it its release.
        """
        running = self.release_of(self.live)

        def is_left_alone(version: AppVersion, name: str) -> bool:
            return (
                not is_of_settings(version)
                and (version.source == SHOAL_DEPLOY or self.working(name) is None)
                and running.get(name) == self.release(version)[name]
            )

        def has_worked(version: AppVersion) -> bool:
            if version.state is VersionState.FAILED and self.facts(version).is_restored:
                return bool(self.ledger.attempt) or version is not self.last_release_change()
            return version.state is VersionState.DEPLOYED

        def is_hotfix(version: AppVersion) -> bool:
            # COMPAT(stored 0.3): Before 0.4, which added `values`, a failed deploy's remains
            # became a client's.
            is_of_client = version.source == ENGINE_API and bool(self.facts(version).values)
            return is_of_client or version.source in (EDIT, *UPDATES) or bool(version.restores)

        good = list(filter(has_worked, self.versions))
        hotfixes = [self.release(version) for version in good if is_hotfix(version)]
        return [
            version
            for version in good
            if not self.facts(version).behind or self.release(version) in hotfixes
            if all(is_left_alone(version, name) for name in self.facts(version).unproven)
        ]

    def lag(self, specs: Specs) -> Lag:
        """Return in which services these specs are only partly updated."""
        if not (specs and self.versions):
            return Lag()
        if (version := self.matching(specs)) is not None:
            return Lag(self.facts(version).behind, self.facts(version).stale)
        release = self.release_of(specs)
        stale = self.stale({n: self.values(self.holder(s)).get(n, 0) for n, s in specs.items()})
        if same := [v for v in self.versions if self.release(v) == release]:
            return Lag(self.facts(same[-1]).behind, stale)
        newest = self.release(self.last_release_change())
        names = {**newest, **release}
        return Lag(tuple(sorted(n for n in names if newest.get(n) != release.get(n))), stale)

    def values(self, version: AppVersion | None) -> Mapping[str, int]:
        if version is None:
            return {}
        return dict(zip(sorted(version.services), self.facts(version).values, strict=False))

    def stale(self, values: Mapping[str, int]) -> tuple[str, ...]:
        """Return the services that lack a value which others have, given their checksums."""
        if len(set(values.values())) <= 1:
            return ()
        lacking: list[tuple[str, ...]] = []
        for version in reversed(self.versions):
            own, stale = self.values(version), self.facts(version).stale
            others = {name for name in own if values.get(name, own[name]) != own[name]}
            if own and not others:
                return tuple(name for name in stale if name in values)
            if len(others) < len(own):
                lacking.append(tuple(sorted(others)))
        return lacking[0] if lacking else ()

    def last_release_change(self) -> AppVersion:
        """Return the newest deploy, edit, rollback or change through the Engine API."""
        changes = (v for v in reversed(self.versions) if not is_of_settings(v))
        return next(changes, self.versions[0])

    def with_ledger(self, **fields: object) -> History:
        return replace(self, ledger=replace(self.ledger, **fields))

    def with_attempt(self, outcome: str) -> History:
        return self.with_ledger(attempt=Attempt(self.last_number, outcome))

    def with_version(self, version: AppVersion, facts: VersionFacts | None = None) -> History:
        """Add a version, or replace the one with its number."""
        if facts is not None and facts.behind and self._was_whole(version, facts):
            facts = replace(facts, behind=())
        if self.numbered(version.number) == version and facts in (None, self.facts(version)):
            return self
        versions = {
            **{old.number: old for old in self.versions},
            version.number: version,
        }
        known = {**self.ledger.versions, version.number: facts or self.facts(version)}
        return replace(self.with_ledger(versions=known), versions=tuple(versions.values()))

    def _was_whole(self, version: AppVersion, facts: VersionFacts) -> bool:
        """Whether a change on top of a mix has returned to a release that was deployed."""
        return any(
            other.state is VersionState.DEPLOYED and not self.facts(other).behind
            for other in self.versions
            if other.number < version.number
            and other.services.keys() == version.services.keys()
            if self.facts(other).releases == facts.releases
        )

    def trimmed(self, needed: Iterable[int] = ()) -> History:
        """Drop old versions, except those of recent releases and those that a service needs."""
        if len(self.versions) <= KEPT_VERSIONS:
            return self
        kept = {*needed, *(version.number for version in self.versions[-KEPT_VERSIONS:])}
        kept.add(self.last_release_change().number)
        releases: dict[object, list[int]] = {}
        for version in reversed(self.worked()):
            releases.setdefault(tuple(self.release(version).items()), []).append(version.number)
        for numbers in list(releases.values())[:KEPT_RELEASES]:
            kept |= {numbers[0], numbers[-1]}
        working = {n: v.number for n in self.live if (v := self.holder(self.working(n)))}
        kept |= {v.number for v in map(self.holder, self.live.values()) if v}
        kept |= {*working.values(), *self.ledger.unanswered.values()}
        facts = {
            number: known for number, known in self.ledger.versions.items() if number in kept
        }
        return replace(
            self.with_ledger(versions=facts, working=working),
            versions=tuple(version for version in self.versions if version.number in kept),
        )


def is_of_settings(version: AppVersion) -> bool:
    """Whether a command made the version that does not change the release."""
    releasing = (SHOAL_DEPLOY, EDIT, ENGINE_API, *UPDATES)
    return not version.restores and version.source not in releasing
