"""Decides what belongs to the apps of a limited user. Pure.

An object belongs to the app in its label. Names cannot decide that, because `shop_x_data` may
be `x_data` of `shop` or `data` of `shop_x`; they only limit what an app may create.
"""

from collections.abc import Collection, Iterable, Iterator

from manager.state.view import View
from shoal.model.access.records import AppUser
from shoal.model.apps.files.bind_records import AppBinds
from shoal.model.apps.names import built_image_name
from shoal.model.apps.settings import AppSettings
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.git.reviews import ReviewApp
from shoal.model.ingress.routes import certificate_names, routes_of
from shoal.model.objects import Config, Network, Secret, Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.locations import NodeVolumes

Labelled = Service | Network | Secret | Config


def owner_of(stored: Labelled) -> str:
    """Return an object's app; empty if it has none."""
    return app_of(
        stored.spec.labels if isinstance(stored, Service | Network) else stored.labels
    )


def name_of(stored: Labelled) -> str:
    return stored.spec.name if isinstance(stored, Service) else stored.name


def labelled_objects(view: View) -> list[Labelled]:
    return [*view.services(), *view.networks(), *view.secrets(), *view.configs()]


def services_of(view: View, apps: Collection[str]) -> list[Service]:
    """Return the apps' services, including those of one-off tasks."""
    return [service for service in view.services() if owner_of(service) in apps]


def domains_of(view: View, apps: Collection[str]) -> set[str]:
    specs = [service.spec for service in services_of(view, apps)]
    return {
        name for spec in specs for name in (*routes_of(spec).hosts, *certificate_names(spec))
    }


def kept_specs(view: View) -> Iterator[ServiceSpec]:
    """Yield every spec that runs, or that a rollback can bring back."""
    for service in view.services():
        yield from filter(None, (service.spec, service.previous_spec))
        yield from (version.spec for version in view.versions_of_service(service.id))
    for version in view.all_keyed(AppVersion):
        yield from version.services.values()


def granted_apps(view: View) -> set[str]:
    """Return the apps that users or tokens are limited to."""
    return {app for user in view.all_keyed(AppUser) for app in user.apps}


def known_apps(view: View) -> set[str]:
    """Return the apps that exist, have left records, or are about to be deployed."""
    apps = {owner_of(stored) for stored in labelled_objects(view)} | granted_apps(view)
    apps |= {version.app for version in view.all_keyed(AppVersion)}
    apps |= {record.id.partition("/")[2] for record in view.all_keyed(AppBinds)}
    apps |= {review.own_name for review in view.all_keyed(ReviewApp)}
    return apps - {""}


def has_traces(view: View, app: str) -> bool:
    """Whether an app exists, or has left data or settings."""
    reports = (record.report for record in view.all_keyed(NodeVolumes))
    return bool(
        any(owner_of(stored) == app for stored in labelled_objects(view))
        or view.all_keyed(AppVersion, app)
        or view.keyed(AppSettings, app)
        or view.keyed(AppBinds, app)
        or any(name.startswith(f"{app}_") for r in reports for name in (*r.local, *r.other))
    )


def is_named_for(name: str, app: str, apps: Iterable[str]) -> bool:
    """Whether a name begins with `APP_`, and not with the longer name of one of `apps`.

    >>> is_named_for("shop_x_db", "shop", []), is_named_for("shop_x_db", "shop", ["shop_x"])
    (True, False)
    """
    prefixes = {other: _plain(f"{other}_") for other in (*apps, app)}
    return _longest(_plain(name), prefixes) == [app]


def image_apps(repository: str, apps: Iterable[str]) -> list[str]:
    """Return the apps whose builds get a familiar name like this one.

    >>> image_apps("shop-x-web", ["shop", "shop-x", "blog"]), image_apps("shop", ["shop"])
    (['shop-x'], [])
    """
    prefixes = {app: built_image_name(app, "x").removesuffix("x") for app in apps}
    return [] if "/" in repository else _longest(repository, prefixes)


def _longest(name: str, prefixes: dict[str, str]) -> list[str]:
    sizes = {app: len(prefix) for app, prefix in prefixes.items() if name.startswith(prefix)}
    return sorted(app for app, size in sizes.items() if size == max(sizes.values()))


def _plain(name: str) -> str:
    """Service names have dashes for dots."""
    return name.replace(".", "-")
