"""The model's history: which versions an app has, and which of their releases have worked."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from tests.simulation.app_model.specs import SERVICES, Spec

KEPT_RELEASES = 10
NONE = frozenset[str]()

Release = tuple[str, ...]
"""The image of each service."""
Specs = Mapping[str, Spec]


def is_same(one: Spec, other: Spec) -> bool:
    return one._replace(replicas=other.replicas) == other


class Version(NamedTuple):
    """`source` is `deploy`, `edit`, `rollback`, `docker` or `settings`.

    Its release is `code`: for each service, the version that introduced its image.
    """

    number: int
    source: str
    worker: Spec
    web: Spec
    code: tuple[int, ...] = (1, 1)
    state: str = "unfinished"
    behind: frozenset[str] = NONE  # lack a release that the other service has
    unproven: frozenset[str] = NONE  # it has not watched them, and they have not worked
    awaited: frozenset[str] = NONE  # those of them that decide its state
    untried: frozenset[str] = NONE  # were stopped when it changed them
    crashed: frozenset[str] = NONE  # have failed with the spec that it wrote
    is_restored: bool = False  # a rollback that has failed only in what it did not change

    @property
    def specs(self) -> Specs:
        return {"worker": self.worker, "web": self.web}

    @property
    def release(self) -> Release:
        return self.worker.image, self.web.image

    def has(self, specs: Specs) -> bool:
        return all(is_same(getattr(self, service), spec) for service, spec in specs.items())


class Versions(tuple[Version, ...]):
    """Oldest first."""

    __slots__ = ()

    def numbered(self, number: int) -> Version | None:
        return next((version for version in self if version.number == number), None)

    def changed(self, number: int, **fields: object) -> Versions:
        return Versions(v._replace(**fields) if v.number == number else v for v in self)

    def added(
        self, source: str, specs: Specs, code: Iterable[int], behind: Iterable[str], **fields
    ) -> Versions:
        """A `code` of 0 is new. No service is behind in a release that was whole before."""
        number = self[-1].number + 1
        code = tuple(one or number for one in code)
        is_whole = any(v.state == "deployed" and not v.behind and v.code == code for v in self)
        behind = NONE if is_whole else frozenset(behind)
        return Versions(
            (*self, Version(number, source, **specs, code=code, behind=behind, **fields))
        )

    def code_of(self, specs: Specs) -> tuple[int, ...]:
        if version := self.having(specs):
            return version.code
        holders = (self.having({service: specs[service]}) for service in SERVICES)
        return tuple(v.code[index] if v else 0 for index, v in enumerate(holders))

    @property
    def last_change(self) -> Version:
        """The newest version that a command of the release has made."""
        return next((v for v in reversed(self) if v.source != "settings"), self[0])

    def having(self, specs: Specs) -> Version | None:
        """Return the newest version with these specs, if possible one that has not failed."""
        found = [version for version in reversed(self) if version.has(specs)]
        good = (v for v in found if v.state in ("deployed", "unfinished"))
        return next(good, found[0] if found else None)

    def current(self, specs: Specs) -> Version | None:
        """Return the version that runs. One that has failed for its replicas alone does not."""
        found = [version for version in reversed(self) if version.has(specs)]
        meant = (v for v in found if v.state != "failed" or v.specs == specs)
        return next(meant, found[0] if found else None)

    def behind(self, specs: Specs) -> frozenset[str]:
        """Rule 6."""
        code = self.code_of(specs)
        same = (version for version in reversed(self) if version.code == code)
        if version := self.having(specs) or next(same, None):
            return version.behind
        return frozenset(
            s for i, s in enumerate(SERVICES) if code[i] != self.last_change.code[i]
        )

    def was_deployed(self, service: str, spec: Spec) -> bool:
        for version in reversed(self):
            if version.has({service: spec}):
                if service in version.awaited:
                    return False
                if version.state == "deployed" and service not in version.unproven:
                    return True
        return False

    def worked(self, specs: Specs, has_attempt: bool) -> list[Version]:
        """Rule 8. A partly updated app counts if a hotfix or a rollback gave it its release.

        A deploy counts beside a service that it has not tried, until that gets another release.
        """
        running = self.code_of(specs)

        def is_proven(version: Version) -> bool:
            return all(
                version.source == "deploy" and code == now
                for service, code, now in zip(SERVICES, version.code, running, strict=True)
                if service in version.unproven
            )

        good = [
            v
            for v in self
            if v.state == "deployed"
            or (v.is_restored and (has_attempt or v is not self.last_change))
        ]
        hotfixes = {v.code for v in good if v.source in ("docker", "edit", "rollback")}
        return [v for v in good if (not v.behind or v.code in hotfixes) and is_proven(v)]

    def kept(self, specs: Specs) -> set[Release]:
        """Rule 8."""
        worked = self.worked(specs, has_attempt=False)
        releases = {version.code: version.release for version in reversed(worked)}
        return set(list(releases.values())[:KEPT_RELEASES])
