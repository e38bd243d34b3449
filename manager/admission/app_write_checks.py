"""Confines the store writes of users who are limited to apps.

Like the checks for host privileges, it looks at the changes, so it covers every route. What an
admin has given to an app, such as a shared network, the app keeps.
"""

from collections.abc import Iterator, Sequence

from manager.access.app_images import is_image_id
from manager.access.control import AccessControl
from manager.access.ownership import (
    Labelled,
    granted_apps,
    is_named_for,
    known_apps,
    name_of,
    owner_of,
    services_of,
)
from manager.admission import app_networks, app_routes
from manager.admission.app_volumes import VolumeRights
from manager.admission.host_resources import HostResources
from manager.cluster_objects.credentials import keeps_login, registry_auth_of
from manager.cluster_objects.image_logins import caller_logins
from manager.cluster_objects.plan_context import current_plan
from manager.state.source_grants import ungranted
from manager.state.view import View
from manager.store.draft import Draft
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.callers import caller_apps, current_caller
from shoal.model.access.privileges import refuse_outside
from shoal.model.apps.files.project_binds import is_uploaded
from shoal.model.apps.service_images import image_names
from shoal.model.apps.settings import AppSettings
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete
from shoal.model.defaults import image_of, image_registry, secret_and_config_ids
from shoal.model.errors import PermissionDenied
from shoal.model.formats.image_reference import parse_reference
from shoal.model.git.reviews import SCOPE_SUFFIX
from shoal.model.objects import Config, Network, Secret, Service
from shoal.model.sidecars import owner_names
from shoal.model.spec.task import ContainerSpec
from shoal.model.stack_labels import APP_LABEL

_SYSTEM_LABELS = "com.docker.swarm."


class AppLimits:
    """Checks one group of changes."""

    def __init__(
        self, access: AccessControl, hosts: HostResources, changes: Sequence[Change]
    ) -> None:
        self._access = access
        self._view = view = access.operations.memory
        self._changes = changes
        self._after = Draft(view)
        self._after.apply(c for c in changes if isinstance(c.object, Labelled))
        self._known = known_apps(view) if caller_apps() else set()
        self._volumes = VolumeRights(view, hosts, self._known)

    async def admit(self) -> list[Change]:
        """Raise if the changes cross the border of an app; return the records to add."""
        records: list[Change] = []
        async for change in paced(self._changes):
            if not isinstance(stored := change.object, Labelled):
                continue
            found = self._view.find(stored.id)
            before = found if isinstance(found, Labelled) else None
            if caller_apps():
                self._check_owner(before, stored)
            if not isinstance(stored, Service) or isinstance(change, Delete):
                continue
            old = before if isinstance(before, Service) else None
            if caller_apps():
                await self._check_service(old, stored)
                records += app_routes.recording(self._view, old, stored)
            elif old is None or old.spec != stored.spec:
                await self._check_neighbors(old, stored)
        return records

    def _check_owner(self, before: Labelled | None, after: Labelled) -> None:
        apps, app, name = caller_apps(), owner_of(after), name_of(after)
        subject = f"{_kind(after)} {name}"
        if before is not None and owner_of(before) not in apps:
            refuse_outside("this changes", [f"a {_kind(after)} outside your apps"])
        if app not in apps or (before is not None and owner_of(before) != app):
            wanted = owner_of(before) if before is not None else " or ".join(apps)
            raise PermissionDenied(f"{subject} must have the label {APP_LABEL}={wanted}")
        if (before is None or name_of(before) != name) and not self._is_own_name(after):
            raise PermissionDenied(
                f"{subject} needs another name: it must begin with {app}_, and not with the"
                " name of another app. In a Compose file, remove its `name`"
            )

    def _is_own_name(self, stored: Labelled) -> bool:
        """Whether the name fits the app, or replaces an object to which an admin gave it."""
        app, name = owner_of(stored), name_of(stored)
        if app.endswith(SCOPE_SUFFIX):  # only `shoal secret set --review`, which names it
            written = {change.object.id for change in self._changes}
            return isinstance(stored, Secret) and AppSettings.id_for(app) in written
        payloads: list[Labelled] = [*self._view.secrets(), *self._view.configs()]
        return is_named_for(name, app, self._known) or any(
            (type(other), name_of(other), owner_of(other)) == (type(stored), name, app)
            for other in payloads
        )

    async def _check_service(self, before: Service | None, service: Service) -> None:
        if before is not None and before.spec == service.spec:
            return
        present = services_of(self._view, {owner_of(service)})
        found = [
            *_forged_labels(before, service),
            *_payloads(self._after, present, service),
            *self._namespaces(before, service),
            *app_networks.crossings(self._after, present, service),
            *app_routes.crossings(self._view, self._after, before, service),
        ]
        subject = f"service {service.spec.name} asks for"
        rest = ungranted(self._view, current_caller(), service.spec)
        refuse_outside(subject, found or await self._volumes.crossings(present, service, rest))
        plan = current_plan()
        for image in image_names(service.spec):
            if plan and plan.is_dry_run and ("@" not in image or is_uploaded(image)):
                continue  # it may be yet to be built or uploaded
            await self._access.images.check_use(image, self._login(before, service, image))

    def _login(self, before: Service | None, service: Service, image: str) -> str:
        """Return the login to check an image with. A stored one is only for its repository."""
        if is_image_id(image):
            return ""
        wanted, sealer = parse_reference(image), self._access.operations.sealer
        of_source = caller_logins(self._view, sealer, owner_of(service))(wanted)
        if wanted.domain != image_registry(service.spec):
            return of_source
        if (plan := current_plan()) and (sent := plan.logins.get(service.spec.name)):
            return sent
        is_stored = before is not None and keeps_login(sealer, before, service)
        if before and is_stored and parse_reference(image_of(before.spec)).name != wanted.name:
            return of_source
        own = registry_auth_of(sealer, service)
        return (of_source or own) if is_stored else (own or of_source)

    def _namespaces(self, before: Service | None, service: Service) -> Iterator[str]:
        app, had = owner_of(service), owner_names(before.spec) if before is not None else ()
        for name in set(owner_names(service.spec)) - set(had):
            owner = self._after.service_named(name)
            if not (owner_of(owner) == app if owner else is_named_for(name, app, self._known)):
                yield "a namespace of a service outside the app"
        if any(owner_of(other) != app for other in self._view.sidecars_of(service.spec.name)):
            yield "a change to namespaces that a service outside the app shares"

    async def _check_neighbors(self, before: Service | None, service: Service) -> None:
        """Keep a service from using what a limited user has put under its app's names."""
        app, spec = owner_of(service), service.spec
        others = granted_apps(self._view) - {app}
        if not app or not any(app.startswith(f"{other}_") for other in others):
            return
        taken = [
            f"{_kind(stored)} {name_of(stored)} belongs to app {owner_of(stored)}"
            for stored in _used(self._after, service)
            if owner_of(stored) in others and name_of(stored).startswith(f"{app}_")
            if before is None or stored not in _used(self._after, before)
        ]
        taken += [
            f"service {other.spec.name} of app {owner_of(other)} would join its namespaces"
            for other in (self._view.sidecars_of(spec.name) if before is None else ())
            if owner_of(other) in others
        ]
        if taken := taken or await self._volumes.taken_by(others, before, service):
            raise PermissionDenied(
                f"service {spec.name}: {taken[0]}, which has limited users: give one of the two"
                " another name"
            )


def _kind(stored: Labelled) -> str:
    return type(stored).__name__.lower()


def _forged_labels(before: Service | None, service: Service) -> Iterator[str]:
    """Yield the container labels that would show a task as another app's or service's."""
    old, new = (
        ((side and side.spec.task_template.container_spec) or ContainerSpec()).labels
        for side in (before, service)
    )
    if app_of(new) not in ("", owner_of(service), app_of(old)):
        yield f"another app's name in the container label {APP_LABEL}"
    for name in new.keys() - old.keys():
        if name.startswith(_SYSTEM_LABELS):
            yield f"the container label {name}"


def _payloads(after: View, present: Sequence[Service], service: Service) -> Iterator[str]:
    given = {
        key for other in present for key in secret_and_config_ids(other.spec.task_template)
    }
    for stored in _used(after, service):
        is_new = not isinstance(stored, Network) and stored.id not in given
        if is_new and owner_of(stored) != owner_of(service):
            yield f"a {_kind(stored)} that is not the app's"


def _used(view: View, service: Service) -> list[Network | Secret | Config]:
    ids = set(secret_and_config_ids(service.spec.task_template))
    payloads: list[Secret | Config] = [*view.secrets(), *view.configs()] if ids else []
    networks = [network for network, _ in app_networks.attachments(view, service.spec)]
    return [*networks, *(payload for payload in payloads if payload.id in ids)]
