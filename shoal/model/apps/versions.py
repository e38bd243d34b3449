"""Apps and their stored versions. An app is what Docker calls a stack. Pure."""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import field

from shoal.model.apps.names import KEY_LABEL, service_key, service_name
from shoal.model.objects import KeyedObject
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL

ENGINE_API = "docker"
"""The `source` of versions created through the Engine API."""
SHOAL_DEPLOY = "shoal deploy"
"""The `source` of versions created by `shoal deploy`."""
SHOAL_DOMAIN = "shoal domain"
SHOAL_ENV, SHOAL_SECRET = "shoal env", "shoal secret"
SHOAL_UPDATE, SCHEDULED_UPDATE = UPDATES = "shoal update", "scheduled update"
"""The `source`s of versions that only move images to the present digests of their tags."""
EDIT = "edit"
"""The `source` of versions created in the editor."""


class VersionState(StrEnum):
    """The outcome of a version's deploy. It is unfinished until its rollout has a result."""

    DEPLOYED = "deployed"
    UNFINISHED = "unfinished"
    FAILED = "failed"
    SUPERSEDED = "superseded"


class AppVersion(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A snapshot of an app's services as deployed, keyed by `<app>/<number>`.

    Attributes:
        source: what created it, as shown to users.
        restores: for a rollback, the version that it restores; otherwise 0.
        changes: how it differs from the previous state, as shown to users.
        services: by their full names; with images by digest, secrets and configs by id.
        networks: the networks of the services by id, to create them again for a rollback.
        depends_on: each service's dependencies, with their Compose conditions.
    """

    table = "app-version"

    app: str
    number: int
    source: str
    restores: int = 0
    state: VersionState = VersionState.DEPLOYED
    changes: tuple[str, ...] = ()
    services: Mapping[str, ServiceSpec] = field(default_factory=dict)
    networks: Mapping[str, NetworkSpec] = field(default_factory=dict)
    depends_on: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


def app_of(labels: Mapping[str, str]) -> str:
    """Return the app that an object with these labels belongs to; empty if there is none."""
    return labels.get(APP_LABEL, "")


def short_name(spec: ServiceSpec) -> str:
    """Return the name that a service has in its project: `web` for `shop_web`."""
    app, key = app_of(spec.labels), spec.labels.get(KEY_LABEL)
    if key and service_name(app, key) == spec.name:
        return service_key(key)
    return spec.name.removeprefix(f"{app}_")


def has_shortened_name(spec: ServiceSpec) -> bool:
    """Whether the service's name was shortened because `APP_KEY` is not valid."""
    return KEY_LABEL in spec.labels and not spec.name.endswith(short_name(spec))
