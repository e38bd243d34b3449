"""Finds the image that a service keeps if its tag's image is rolled back or unwanted. Pure."""

from collections.abc import Collection, Iterator

from manager.apps.compose.app_spec import AppService
from manager.apps.history.removed_images import removed_images
from manager.orchestration.updates.rolled_back_images import rolled_back_images
from manager.state.view import View
from shoal.model.apps.updates import update_command
from shoal.model.apps.versions import AppVersion, VersionState, short_name
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import without_digest
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import IMAGE_LABEL


class KeptImages:
    """Chooses the images of one deploy, and collects the notices."""

    def __init__(self, view: View, app: str, asked_for: Collection[str]) -> None:
        self._asked_for = asked_for
        self._app = app
        self._rolled_back = rolled_back_images(view, app)
        self._running = {
            service.spec.name: image_of(service.spec) for service in view.services_of_app(app)
        }
        self._with_digest = {
            service.spec.name
            for service in view.services_of_app(app)
            if "@" in service.spec.labels.get(IMAGE_LABEL, "")
        }
        self._removed = removed_images(view, app)
        self._versions = sorted(view.all_keyed(AppVersion, app), key=lambda v: -v.number)
        self._kept: dict[tuple[str, str], list[AppService]] = {}
        self._taken: list[str] = []

    def choose(self, service: AppService, resolved: str) -> str:
        """Return the image for a service whose tag points to `resolved`.

        A service that is new to the tag gets the digest that the app's other services keep.
        """
        own = self._running.get(service.spec.name, "")
        if resolved not in self._rolled_back or resolved == own:
            return resolved
        others = [*sorted(self._running.values()), *self._deployed_images(service.spec)]
        others.sort(key=self._rolled_back.__contains__)
        for image in () if service.spec.name in self._asked_for else (own, *others):
            if image != resolved and image.startswith(f"{without_digest(resolved)}@"):
                which = "running" if image in self._running.values() else "last deployed"
                self._kept.setdefault((resolved, which), []).append(service)
                return image
        self._taken.append(
            f"service {short_name(service.spec)} gets the image of {without_digest(resolved)}"
            " that was rolled back before"
        )
        return resolved

    def earlier(self, service: AppService, resolved: str) -> str | None:
        """Return the image that the app has for a tag, unless that is `resolved`.

        Services with one tag share its image, as they share a host's under Compose. A service
        whose file had a digest until now is meant to get the tag's present image.
        """
        spec, tag = service.spec, without_digest(resolved)
        if spec.name in self._asked_for or spec.name in self._with_digest:
            return None
        others = sorted(self._running.values(), key=lambda image: (image != resolved, image))
        own = self._running.get(spec.name, "")
        images = (own, *others, *self._deployed_images(spec), *self._removed)
        found = next((image for image in images if image.startswith(f"{tag}@")), None)
        return found if found != resolved else None

    def _deployed_images(self, spec: ServiceSpec) -> Iterator[str]:
        """Yield a service's images since its file last changed the tag, newest first.

        After a hotfix or the service's removal, no service may run that tag any more.
        """
        for version in self._versions:
            if (earlier := version.services.get(spec.name)) is None:
                continue
            if earlier.labels.get(IMAGE_LABEL) != spec.labels.get(IMAGE_LABEL):
                return
            if version.state is VersionState.DEPLOYED:
                yield image_of(earlier)

    def notices(self) -> Iterator[str]:
        yield from self._taken
        for (image, which), services in self._kept.items():
            keys = sorted(short_name(service.spec) for service in services)
            who = f"services {', '.join(keys)} keep" if keys[1:] else f"service {keys[0]} keeps"
            way = f"set image: {image}"
            if all(service.pull_policy != "never" for service in services):
                way = f"run `{update_command(self._app, keys)}`, or {way}"
            yield (
                f"{who} the {which} image, because {without_digest(image)} points to an image"
                f" that was rolled back. To take that image, {way}"
            )
