"""Keeps a tag from resolving to an image that a user has rolled back. Pure."""

from collections.abc import Iterator

from manager.apps.compose.app_spec import AppService
from manager.orchestration.orchestrator.rolled_back_images import rolled_back_images, tag_of
from manager.view import View
from shoal.model.apps.updates import update_command
from shoal.model.apps.versions import short_name
from shoal.model.defaults import image_of


class KeptImages:
    """Chooses the images of one deploy, and collects the notices."""

    def __init__(self, view: View, app: str) -> None:
        self._app = app
        self._rolled_back = rolled_back_images(view, app)
        self._running = {
            service.spec.name: image_of(service.spec) for service in view.services_of_app(app)
        }
        self._kept: dict[str, list[AppService]] = {}
        self._taken: list[str] = []

    def choose(self, service: AppService, resolved: str, *, is_asked_for: bool) -> str:
        """Return the image for a service whose tag points to `resolved`.

        A service that is new to the tag gets the digest that the app's other services keep.
        """
        own = self._running.get(service.spec.name, "")
        if resolved not in self._rolled_back or resolved == own:
            return resolved
        for image in () if is_asked_for else (own, *sorted(self._running.values())):
            if image != resolved and image.startswith(f"{tag_of(resolved)}@"):
                self._kept.setdefault(resolved, []).append(service)
                return image
        self._taken.append(
            f"service {short_name(service.spec)} gets the image of {tag_of(resolved)} that was"
            " rolled back before"
        )
        return resolved

    def notices(self) -> Iterator[str]:
        yield from self._taken
        for image, services in self._kept.items():
            keys = sorted(short_name(service.spec) for service in services)
            who = f"services {', '.join(keys)} keep" if keys[1:] else f"service {keys[0]} keeps"
            way = f"set image: {image}"
            if all(service.pull_policy != "never" for service in services):
                way = f"run `{update_command(self._app, keys)}`, or {way}"
            yield (
                f"{who} the running image, because {tag_of(image)} points to an image that was"
                f" rolled back. To take that image, {way}"
            )
