"""Finds the login that the cluster has for an image. See docs/design/git.md#grants.

Each function returns `X-Registry-Auth`, or "" without a login.
"""

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from manager.cluster_objects.credentials import registry_auth_of
from manager.state.source_grants import grants_of, held_grants
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import current_caller
from shoal.model.access.image_names import images_of
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_of, image_registry
from shoal.model.formats.image_reference import Reference
from shoal.model.git.grants import GitGrants
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


def login_of(view: View, sealer: Sealer, services: Sequence[Service]) -> str:
    """Return the login to look up the tag that these services of one app share.

    The git source's login comes first, as in a deploy; then one that a user has sent.
    """
    logins = (
        *(source_login(view, sealer, service.spec) for service in services),
        *(registry_auth_of(sealer, service) for service in services),
    )
    return next(filter(None, logins), "")


def kept_login(view: View, sealer: Sealer, before: Service, spec: ServiceSpec) -> str:
    """Return a service's own login, unless a push has found its new image with the source's."""
    is_pushed = image_of(spec) != image_of(before.spec) and held_grants(view, current_caller())
    return (
        ""
        if is_pushed and source_login(view, sealer, spec)
        else registry_auth_of(sealer, before)
    )


def source_login(view: View, sealer: Sealer, spec: ServiceSpec) -> str:
    """Return the login of the app's git source for a spec's image.

    A node uses a task's login for its mounted images of that registry too.
    """
    if not (logins := stored_logins(sealer, grants_of(view, app_of(spec.labels)))):
        return ""
    names = [image.name for image in images_of(spec) if image.domain == image_registry(spec)]
    return logins[names[0]] if names and logins.keys() >= set(names) else ""


def caller_logins(view: View, sealer: Sealer, app: str) -> Callable[[Reference], str]:
    """Return the lookup of the source's logins with which the caller may choose an image.

    A deployer has them only for the repositories that the app runs.
    """
    return partial(_caller_login, view, sealer, app)


def _caller_login(view: View, sealer: Sealer, app: str, image: Reference) -> str:
    caller = current_caller()
    login = stored_logins(sealer, grants_of(view, app)).get(image.name, "")
    if login and caller.is_limited and not held_grants(view, caller):
        specs = (service.spec for service in view.services_of_app(app))
        if all(used.name != image.name for spec in specs for used in images_of(spec)):
            return ""
    return login


def stored_logins(sealer: Sealer, record: GitGrants | None) -> dict[str, str]:
    """Return a source's logins by repository."""
    if record is None or not record.sealed:
        return {}
    return msgspec.json.decode(sealer.open(record.sealed, record.id), type=dict[str, str])
