"""The routes that a change of an app moves from one of its services to another. Pure."""

from collections.abc import Mapping

from msgspec import Struct

from shoal.model.objects import KeyedObject

RouteTarget = tuple[str, str]
"""A domain and a path, as in `Rule.targets`."""


class KeptLabels(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The routing labels that a service had, and its `PrivateRouteNames` at that time."""

    labels: Mapping[str, str]
    private_names: tuple[str, ...] = ()


class RouteHolder(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A service that had a route when the change began.

    Attributes:
        gives_up: the new version does not give it this route.
        kept: the position in `AppRoutes.labels` of the labels that keep the route in effect
            while the service's spec lacks it. None if no other route replaces this one.
        moving: the domains and paths for which another service takes this route's requests.
        releases: the `release_digest` of each release that may answer those until then.
        keeps_login: the route stays with the service but loses a login, on which the old tasks
            may rely. So the `kept` labels hold although the spec has the route.
        is_new: nobody had the route, and the service gets it with another release. The old one
            may have no login, so `releases` has only the new one.
    """

    service: str
    target: RouteTarget
    gives_up: bool = False
    kept: int | None = None
    moving: tuple[RouteTarget, ...] = ()
    releases: tuple[str, ...] = ()
    keeps_login: bool = False
    is_new: bool = False


class RouteTaker(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A service that gets requests which it did not get before.

    `replaced` is the digest of the spec that the change replaces, if any.
    """

    service: str
    target: RouteTarget
    replaced: str = ""


class Handover(Struct, frozen=True, kw_only=True, gc=False):
    """A domain that keeps the routes of its `holders` until all its `takers` are ready."""

    domain: str
    holders: tuple[RouteHolder, ...]
    takers: tuple[RouteTaker, ...]


class AppRoutes(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Where an app's routes differ from its services' labels, keyed by the app.

    Attributes:
        app_version: of the rollout that it was written with.
        orphans: the services that the project lacks, by the version from which on. Only those
            are listed that have a route, or a DNS name that another service has too.
        lost: the routes that those have lost to a service of the project. None returns.
    """

    table = "app-routes"

    app_version: int
    orphans: Mapping[int, tuple[str, ...]] = {}
    lost: tuple[tuple[str, RouteTarget], ...] = ()
    handovers: tuple[Handover, ...] = ()
    labels: tuple[KeptLabels, ...] = ()
