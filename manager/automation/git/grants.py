"""Decides the changes of a source's grants: by an admin, and with a change of the source."""

from collections.abc import Iterable, Iterator
from datetime import datetime

import msgspec
from msgspec.structs import asdict, replace

from manager.access.ownership import services_of
from manager.automation.git.branches import queued
from manager.automation.git.grant_effects import effect_of
from manager.automation.git.status import existing_source
from manager.cluster_objects.image_logins import stored_logins
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import delete, put
from manager.state.source_grants import grants_of, mark_of
from manager.state.view import View
from shoal.common.engine_http.callers import caller_sees
from shoal.model.access.image_names import images_of
from shoal.model.access.records import AppImages
from shoal.model.api.apps.git_grants import GrantsChange, GrantsStatus, GrantStatus
from shoal.model.api.apps.git_sources import BranchState
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.defaults import image_registry
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.registry_auth import RegistryAuth, encode_auth
from shoal.model.git.grant_names import checked_grant
from shoal.model.git.grant_needs import needs_of
from shoal.model.git.grants import SCOPE_MARK, GitGrants, Grant, GrantKind
from shoal.model.git.sources import GitBranch, GitSource
from shoal.model.shoal_labels import UPDATE_SCHEDULE
from shoal.model.volumes.local_volumes import volume_mounts

MAX_GRANTS = 100
MAX_LOGIN = 4 << 10

Notices = tuple[str, ...]


def grants_status(view: View, app: str) -> GrantsStatus:
    source, stored = existing_source(view, app), view.keyed(GitGrants, app)
    held = record.grants if (record := grants_of(view, app)) else ()
    return GrantsStatus(
        app=app,
        url=source.url,
        branch=source.branch,
        grants=tuple(
            GrantStatus(**asdict(g), effect=effect_of(view, app, g, held, caller_sees))
            for g in held
        ),
        lapsed=stored.grants if stored and not record else (),
    )


def changing(
    operations: ClusterOperations, app: str, request: GrantsChange, now: datetime
) -> tuple[Group, Notices]:
    """Decide an admin's request. No lapsed grant returns with a new one."""
    view, sealer = operations.memory, operations.sealer
    source, held = existing_source(view, app), grants_of(view, app)
    stored = view.keyed(GitGrants, app) or GitGrants(id=GitGrants.id_for(app), created_at=now)
    _check_count(max(len(request.add), len(request.revoke)))
    added, kept = [*map(checked_grant, request.add)], _kept(app, stored, request)
    record, changes = stored, list[Change]()
    if added and held is None:
        if not source.branch:
            raise FailedPrecondition(
                f"a grant is for one branch, and no poll has shown the default branch of {app}"
                " yet: name it with `shoal git add --branch`"
            )
        scope = f"{app}{SCOPE_MARK}{operations.ids.new()[-12:]}"
        record, kept = replace(stored, scope=scope, given_for=mark_of(source)), []
        changes += (*delete(view, AppImages, stored.scope), *_new_attempt(operations, app))
    by_key = {grant.key: grant for grant in (*kept, *added)}
    _check_count(len(by_key))
    logins = stored_logins(sealer, held) | _new_logins(added, request)
    logins = {
        name: login for name, login in logins.items() if (GrantKind.LOGIN, name) in by_key
    }
    if held is None or logins != stored_logins(sealer, held):
        sealed = sealer.seal(msgspec.json.encode(logins), record.id) if logins else b""
        record = replace(record, sealed=sealed)
    record = _with_grants(view, app, record, (by_key[key] for key in sorted(by_key)))
    changes += _replaced_logins(view, app, added)
    if record != stored:
        changes.append(put(view, replace(record, updated_at=now)))
    notices = tuple(_still_used(view, app, held.grants if held else (), record.grants))
    return Group(tuple(changes), "git grants changed", (source.id,)), notices


def following(view: View, app: str, source: GitSource | None) -> tuple[list[Change], Notices]:
    """Return what becomes of the grants when the source is stored like this, or is removed."""
    if (stored := view.keyed(GitGrants, app)) is None:
        return [], ()
    held = grants_of(view, app)
    if source and held and held.given_for and held.given_for[:2] == mark_of(source)[:2]:
        return [Update(replace(held, given_for=mark_of(source)))], ()
    record = replace(stored, given_for=None, sealed=b"")
    notice = f"The grants and registry logins have lapsed: see `shoal git grants {app}`."
    if source is None:
        record = _with_grants(view, app, record, ())
        notice = "Its grants and registry logins are deleted."
    changes = list(delete(view, AppImages, stored.scope))
    if not (record.grants or record.former_volumes):
        changes.append(Delete(stored))
    elif record != stored:
        changes.append(Update(record))
    ended = held.grants if held else ()
    notices = [notice, *_still_used(view, app, ended, ())] if ended else []
    if source is None:
        notices += (
            f"Deployers and tokens of {app} can now reach the volume {name} through the"
            " containers that mount it."
            for name in record.former_volumes
        )
    return changes, tuple(notices)


def _kept(app: str, stored: GitGrants, request: GrantsChange) -> list[Grant]:
    revoked = {checked_grant(grant).key for grant in request.revoke}
    for kind, name in sorted(revoked - {grant.key for grant in stored.grants}):
        raise NotFound(
            f"{Grant(kind=kind, name=name).text} is not granted to {app}, so nothing was"
            f" revoked: see `shoal git grants {app}`"
        )
    return [] if request.revoke_all else [g for g in stored.grants if g.key not in revoked]


def _check_count(count: int) -> None:
    if count > MAX_GRANTS:
        raise InvalidArgument(f"a source may have at most {MAX_GRANTS} grants and logins")


def _new_logins(added: Iterable[Grant], request: GrantsChange) -> dict[str, str]:
    names = [grant.name for grant in added if grant.kind == GrantKind.LOGIN]
    username, password = request.username, request.password
    if not (names or username or password):
        return {}
    if not (names and username and password) or ":" in username:
        raise InvalidArgument(
            "a login needs a repository, a user without a colon, and a password"
        )
    login = RegistryAuth(username=username, password=password)
    if len(msgspec.json.encode(login)) > MAX_LOGIN:
        raise InvalidArgument(f"a login may have at most {MAX_LOGIN >> 10} KiB")
    return dict.fromkeys(names, encode_auth(login))


def _replaced_logins(view: View, app: str, added: Iterable[Grant]) -> Iterator[Change]:
    """A login from a user's earlier deploy would win over the new one."""
    names = {grant.name for grant in added if grant.kind == GrantKind.LOGIN}
    for service in view.services_of_app(app):
        registry = image_registry(service.spec)
        used = {image.name for image in images_of(service.spec) if image.domain == registry}
        if service.registry_auth and used and used <= names:
            yield Update(replace(service, registry_auth=b""))


def _with_grants(view: View, app: str, record: GitGrants, grants: Iterable[Grant]) -> GitGrants:
    """Replace the grants. `docker cp` also reads the volumes of a stopped task."""
    services = services_of(view, {app})
    specs = [service.spec for service in services]
    specs += (task.service_spec for s in services for task in view.tasks_of_service(s.id))
    mounted = {mount.source for spec in specs for mount in volume_mounts(spec)}
    after = replace(record, grants=tuple(grants), former_volumes=())
    return replace(
        after, former_volumes=tuple(sorted((record.volumes - after.volumes) & mounted))
    )


def _new_attempt(operations: ClusterOperations, app: str) -> Iterator[Change]:
    """A running job lacks the new scope, and its commit may be from an earlier URL."""
    branch = operations.memory.keyed(GitBranch, app)
    if branch is not None and branch.state == BranchState.DEPLOYING and not branch.begun:
        yield Update(queued(branch, operations.ids.new()))


def _still_used(
    view: View, app: str, before: tuple[Grant, ...], after: tuple[Grant, ...]
) -> Iterator[str]:
    for service in view.services_of_app(app):
        if lost := [
            need.text
            for need in dict.fromkeys(needs_of(service.spec))
            if any(g.covers(need) for g in before) and not any(g.covers(need) for g in after)
        ]:
            name = short_name(service.spec)
            yield (
                f"Service {name} still has {', '.join(lost)}, and pushes can no longer"
                " change it. To end that access, remove it from the Compose file and run"
                f" `shoal deploy`, or run `shoal app stop {app}/{name}`."
            )
            if UPDATE_SCHEDULE in service.spec.labels:
                yield (
                    f"Service {name} still gets new images on a schedule, so whoever can push"
                    " its tag keeps that access. To end the schedule, remove the label"
                    f" {UPDATE_SCHEDULE} from the Compose file, and deploy again."
                )
