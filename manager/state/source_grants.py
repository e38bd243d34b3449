"""Which grants of git sources are in force, and for whom. Pure."""

from collections.abc import Collection
from datetime import datetime

from msgspec.structs import replace

from manager.state.view import View
from shoal.model.access.audit import Caller, role_text
from shoal.model.access.records import AppImages
from shoal.model.apps.versions import app_of
from shoal.model.formats.image_reference import digest_in
from shoal.model.git.grant_needs import without_granted
from shoal.model.git.grants import GitGrants, Grant, GrantKind
from shoal.model.git.sources import TOKEN_PREFIX, GitSource
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import may_be_same


def mark_of(source: GitSource) -> tuple[str, str, datetime]:
    """Return what grants are tied to. Each change of a source sets `updated_at`."""
    return source.url, source.branch, source.updated_at


def grants_of(view: View, app: str) -> GitGrants | None:
    """Return the grants of an app's source, unless they have lapsed."""
    record, source = view.keyed(GitGrants, app), view.keyed(GitSource, app)
    return record if record and source and record.given_for == mark_of(source) else None


def job_apps(view: View, app: str) -> tuple[str, ...]:
    """Return the apps of the token for a job that begins now."""
    return (app, record.scope) if (record := grants_of(view, app)) else (app,)


def as_job(view: View, caller: Caller, app: str) -> Caller:
    """Return a caller with the rights of a push."""
    role = role_text("deployer", job_apps(view, app))
    return replace(caller, name=TOKEN_PREFIX + app, role=role)


def source_app(view: View, caller: Caller) -> str:
    """Return the app whose own branch the caller deploys; "" for users and review apps."""
    app = caller.name.removeprefix(TOKEN_PREFIX)
    is_job = app != caller.name and app in caller.apps
    return app if is_job and view.keyed(GitSource, app) else ""


def held_grants(view: View, caller: Caller) -> GitGrants | None:
    """Return the grants that a caller may use."""
    record = grants_of(view, app) if (app := source_app(view, caller)) else None
    return record if record and record.scope in caller.apps else None


def ungranted(
    view: View, caller: Caller, spec: ServiceSpec, more: Collection[Grant] = ()
) -> ServiceSpec:
    """Return the part of a spec that the caller's grants, and `more`, do not cover."""
    if not (app := source_app(view, caller)) or app != app_of(spec.labels):
        return spec
    held = record.grants if (record := held_grants(view, caller)) else ()
    return without_granted(spec, (*held, *more), (s.spec for s in view.services_of_app(app)))


def granted_paths(view: View, caller: Caller) -> set[str]:
    held = record.grants if (record := held_grants(view, caller)) else ()
    return {g.name for g in held if g.kind in (GrantKind.HOST_PATH, GrantKind.DEVICE)}


def renewal_advice(view: View, app: str, repository: str) -> str:
    """Return the end of the message of a failed lookup, if the source has a login for it."""
    record = grants_of(view, app)
    if record is None or Grant(kind=GrantKind.LOGIN, name=repository) not in record.grants:
        return ""
    command = f"shoal git login {app} {repository} --username USER"
    return f". If the stored login has expired, `{command}` replaces it"


def reserved_volumes(view: View, app: str, mounted: Collection[str]) -> list[str]:
    """Return the mounted volumes that count as privileges, since the app has them by grant."""
    if not ((record := view.keyed(GitGrants, app)) and view.keyed(GitSource, app)):
        return []
    return sorted(name for name in record.volumes if any(may_be_same(name, m) for m in mounted))


def made_digests(view: View, record: GitGrants | None) -> set[str]:
    """Return the digests of the images that jobs with these grants have built or uploaded."""
    images = view.keyed(AppImages, record.scope) if record else None
    return {digest_in(name) for name in images.made} if images else set()
