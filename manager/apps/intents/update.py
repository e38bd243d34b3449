"""Chooses the services of an `UpdateImages`. Pure."""

from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec, Condition, Dependency
from manager.apps.desired_state.followed_tags import Fixed, FollowedTag
from manager.apps.history.rejected_images import has_failed, rejected_images, skipped_images
from manager.apps.history.versions import stored_versions
from manager.apps.intents.kinds import UpdateImages
from manager.apps.intents.selection import dependencies, named_services
from manager.apps.services.service_specs import named, without_platforms
from manager.apps.services.spec_entries import with_container
from manager.orchestration.tasks.readiness import is_app_updating
from manager.orchestration.updates.rolled_back_images import (
    has_returned_to_deployed_image,
    rolled_back_images,
)
from manager.state.app_policies.begun_migrations import has_slow_start
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import short_name
from shoal.model.defaults import image_of
from shoal.model.errors import Conflict, FailedPrecondition
from shoal.model.spec.service import ServiceSpec


def check_update(view: View, update: UpdateImages) -> None:
    """Refuse an update whose services have changed since its images were looked up."""
    if update.is_scheduled and is_app_updating(view, update.app.name):
        raise Conflict(f"a service of {update.app.name} is being updated")
    for service in filter(None, map(view.service_named, update.based_on)):
        if is_stopped(view, service):
            raise Conflict(
                f"service {short_name(service.spec)} was stopped meanwhile; try again"
            )


class UpdateChoice:
    """The services that one update covers. `keys` names them; none stand for all.

    A *migration* of a service is a job with the same tag that it waits for. They move together.
    """

    def __init__(
        self,
        view: View,
        app: str,
        tags: Mapping[str, FollowedTag],
        keys: Collection[str],
        *,
        is_scheduled: bool,
    ) -> None:
        self._view, self._app, self._tags = view, app, tags
        self._is_scheduled = is_scheduled
        self._is_by_name = bool(keys) and not is_scheduled
        self._services = named_services(view, app, ())
        self._waits = _transitive(dependencies(view, app))
        self._rejected = rejected_images(view, app)
        self._rolled_back = rolled_back_images(view, app)
        asked = named_services(view, app, keys).keys()
        self._kept = {name: why for name in asked if (why := self._why_kept(name))}
        if self._kept and self._is_by_name:
            raise FailedPrecondition("\n".join(self._kept_notices()))
        movable = asked - self._kept.keys()
        self._chosen = movable.union(*map(self._migrations, movable))

    def lookups(self) -> dict[str, list[ServiceSpec]]:
        """Return by tag the specs to pin, as a deploy would have them before pinning."""
        found: dict[str, list[ServiceSpec]] = {}
        for spec in named(self._view, (self._services[n].spec for n in sorted(self._chosen))):
            image = self._tags[spec.name]
            plain = spec if image.has_platform else without_platforms(spec)
            found.setdefault(image.tag, []).append(with_container(plain, image=image.tag))
        return found

    def intent(self, pinned: Mapping[str, ServiceSpec]) -> UpdateImages:
        """Return the intent. `pinned` may lack the services whose tags have not moved."""
        specs: dict[str, ServiceSpec] = {}
        skipped: set[str] = set()
        rejected = skipped_images(self._view, self._app)
        unwanted = rejected | self._tried_with(rejected, pinned)
        for name in filter(self._chosen.__contains__, self._waits):
            (running,) = named(self._view, [self._services[name].spec])
            image = image_of(pinned.get(name, running))
            if image == image_of(running) and not self._is_unfinished(name):
                continue
            failed = (job for job in self._jobs(name) if job not in specs)
            if self._is_scheduled and (
                image in unwanted
                or any(job in skipped or self._runs_rejected_image(job) for job in failed)
            ):
                skipped.add(name)
            else:
                specs[name] = running if image == image_of(running) else pinned[name]
        services = self._with_restarts(specs)
        notices = (*self._kept_notices(), *self._moved_notices(specs, rejected))
        return UpdateImages(
            app=AppSpec(name=self._app, services=services, notices=notices),
            based_on={name: self._services[name].spec for name in services},
            ends_deploy=True,  # `check_update` decides which rollout it may take over
            is_scheduled=self._is_scheduled,
            checked=frozenset(self._chosen),
            skipped=frozenset(skipped),
        )

    def _tried_with(self, rejected: set[str], pinned: Mapping[str, ServiceSpec]) -> set[str]:
        """Return the images of each version that had a rejected image whose tag is still there.

        A worker that was skipped after a failed canary may need that service's new release.
        """
        current = rejected.intersection(map(image_of, pinned.values()))
        versions = stored_versions(self._view, self._app)
        tried = (set(map(image_of, version.services.values())) for version in versions)
        return {image for images in tried if images & current for image in images}

    def is_rolled_back(self, spec: ServiceSpec) -> bool:
        return image_of(spec) in self._rolled_back

    def held_back(self, lost: Collection[str], moved: Collection[str]) -> set[str]:
        """Return the services that no schedule updates while the tags of `lost` are unknown.

        A service and the jobs that it waits for may need images of the same release.
        """
        held: set[str] = set()
        found = set(lost)
        while found:
            held |= found
            jobs = {job for name in found for job in self._jobs(name)}
            users = {name for name in moved if found.intersection(self._jobs(name))}
            found = (jobs | users).intersection(moved) - held
        return held

    def _with_restarts(self, specs: Mapping[str, ServiceSpec]) -> dict[str, AppService]:
        """Order the services, and add those that `depends_on` restarts with them."""
        view, services = self._view, dict[str, AppService]()
        for name, waits in self._waits.items():
            service, followed = self._services[name], self._tags[name].restarts_with
            own = tuple(
                replace(wait, restart=self._key(wait.service) in followed)
                for wait in waits
                if wait.service in services
            )
            is_left = is_stopped(view, service) or has_failed(view, service)
            if name in specs or (any(wait.restart for wait in own) and not is_left):
                spec = specs.get(name) or named(view, [service.spec])[0]
                services[name] = AppService(spec=spec, depends_on=own)
        return services

    def _is_unfinished(self, name: str) -> bool:
        """Whether the update must watch a service although its image stays."""
        is_awaited = not self._is_scheduled and has_slow_start(self._view, [name])
        return is_awaited or self._runs_rejected_image(name)

    def _runs_rejected_image(self, name: str) -> bool:
        """Whether an earlier update has left it broken, as a failed job or a paused update."""
        service = self._services[name]
        is_rejected = image_of(service.spec) in self._rejected.get(name, ())
        return is_rejected and has_failed(self._view, service)

    def _jobs(self, name: str) -> list[str]:
        return [w.service for w in self._waits[name] if w.condition is Condition.COMPLETED]

    def _migrations(self, name: str) -> list[str]:
        return [job for job in self._jobs(name) if self._tags[job].tag == self._tags[name].tag]

    def _why_kept(self, name: str) -> str:
        if why := self._own_reason(name):
            return why
        for job in filter(self._own_reason, self._migrations(name)):
            return f"so does the job {self._key(job)}, which it waits for"
        users = [other for other in self._waits if name in self._migrations(other)]
        if users and all(map(self._own_reason, users)):
            return f"so does {self._key(users[0])}, which waits for it"
        return ""

    def _own_reason(self, name: str) -> str:
        if (fixed := self._tags[name].fixed) and not self._ends_rollback(name):
            return fixed.value
        if is_stopped(self._view, self._services[name]):
            return f"it is stopped until `shoal app start {self._app}`"
        is_skipped = self._is_scheduled and self._tags[name].is_pulled_once
        return "it has pull_policy: missing" if is_skipped else ""

    def _ends_rollback(self, name: str) -> bool:
        """The rollback of one service counts as a hotfix, unless the user names the service."""
        return (
            self._is_by_name
            and self._tags[name].fixed is Fixed.HOTFIX
            and has_returned_to_deployed_image(self._view, self._services[name])
        )

    def _key(self, name: str) -> str:
        return short_name(self._services[name].spec)

    def _kept_notices(self) -> Iterator[str]:
        for name, why in self._kept.items():
            yield f"service {self._key(name)} keeps its image: {why}"

    def _moved_notices(
        self, specs: Mapping[str, ServiceSpec], rejected: Collection[str]
    ) -> Iterator[str]:
        for name, spec in specs.items():
            tag, _, digest = image_of(spec).partition("@")
            again = ", which failed or was rolled back before" * (image_of(spec) in rejected)
            yield f"service {self._key(name)} gets {tag}@{digest[:19]}{again}"
        moved = {self._tags[name].tag: image_of(spec) for name, spec in specs.items()}
        for name in sorted(self._services.keys() - self._chosen - self._kept.keys()):
            tag, running = self._tags[name].tag, image_of(self._services[name].spec)
            if moved.get(tag, running) != running:
                yield f"service {self._key(name)} also uses {tag}, but was not named"


def _transitive(direct: Mapping[str, tuple[Dependency, ...]]) -> dict[str, list[Dependency]]:
    """Add indirect dependencies, so that the order holds across services that do not change."""
    waits: dict[str, list[Dependency]] = {}
    for name, own in direct.items():
        found = [*own, *(wait for first in own for wait in waits[first.service])]
        found.sort(key=lambda wait: list(Condition).index(wait.condition))  # the strictest wins
        waits[name] = list({wait.service: wait for wait in found}.values())
    return waits
