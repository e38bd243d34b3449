"""Apps: the services, networks, secrets and configs of one stack, and their stored versions."""

from shoal.model.objects import KeyedObject
from shoal.model.spec.service import ServiceSpec


class AppVersion(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The services of an app at one time."""

    table = "app-version"

    app: str
    number: int
    services: tuple[ServiceSpec, ...] = ()
