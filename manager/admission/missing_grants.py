"""Refuses a deploy from git with the one command that grants all it lacks.

It only gives the better message: the checks that follow would refuse the same.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from manager.access.ownership import known_apps, services_of
from manager.admission.app_volumes import VolumeRights
from manager.admission.host_resources import HostResources
from manager.state.source_grants import held_grants, reserved_volumes, ungranted
from manager.state.view import View
from shoal.common.engine_http.callers import current_caller
from shoal.model.apps.versions import app_of, short_name
from shoal.model.changes import Change, Delete
from shoal.model.errors import ErrorCode, PermissionDenied
from shoal.model.git.grant_needs import needs_of, volumes_with_options
from shoal.model.git.grants import Grant, GrantKind, grant_command
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import volume_mounts


def changed_specs(view: View, changes: Iterable[Change]) -> Iterator[tuple[str, ServiceSpec]]:
    """Yield the specs after and before the changes, each with the subject of its refusal."""
    for change in changes:
        if isinstance(service := change.object, Service):
            if not isinstance(change, Delete):
                yield f"service {short_name(service.spec)} asks for", service.spec
            if before := view.service(service.id):
                yield f"service {short_name(before.spec)} still has", before.spec


class GrantCheck:
    """Checks specs for the current caller, who is a job of an app's source."""

    def __init__(self, view: View, hosts: HostResources, app: str) -> None:
        self._view = view
        self._hosts = hosts
        self._app = app
        self._present = services_of(view, {app})
        self._volumes = VolumeRights(view, hosts, known_apps(view))

    async def run(
        self,
        specs: Iterable[tuple[str, ServiceSpec]],
        privileges: Callable[[ServiceSpec], list[str]],
    ) -> None:
        view, caller = self._view, current_caller()
        needs: dict[Grant, str] = {}
        for subject, spec in specs:
            if app_of(spec.labels) != self._app:
                continue
            rest = ungranted(view, caller, spec)
            own = [need for need in needs_of(rest) if await self._is_needed(rest, need)]
            rest = ungranted(view, caller, spec, own)
            if found := privileges(rest):
                raise _ungrantable(subject, found, has_options=bool(volumes_with_options(rest)))
            needs |= {need: subject for need in own if need not in needs}
        if needs:
            held = record.grants if (record := held_grants(view, caller)) else ()
            mounted = {m.source for s in self._present for m in volume_mounts(s.spec)}
            raise _missing(self._app, needs, held, mounted)

    async def _is_needed(self, spec: ServiceSpec, need: Grant) -> bool:
        """The app's own volumes need no grant."""
        if (
            need.kind != GrantKind.VOLUME
            or need.name in volumes_with_options(spec)
            or reserved_volumes(self._view, self._app, [need.name])
        ):
            return True
        mount = next(mount for mount in volume_mounts(spec) if mount.source == need.name)
        is_of_host = bool(self._hosts.known_host_volumes([need.name]))
        return is_of_host or await self._volumes.is_foreign(mount, self._present, self._app)


def _missing(
    app: str, needs: Mapping[Grant, str], held: Iterable[Grant], mounted: Collection[str]
) -> PermissionDenied:
    """The gateway does not mask this message, so it may quote only the app's own specs."""
    subjects: dict[str, dict[str, None]] = {}
    wanted: dict[tuple[str, str], Grant] = {}
    for need, subject in needs.items():
        subjects.setdefault(subject, {})[need.text] = None
        wanted[need.key] = _with_both_modes(wanted.get(need.key, need), need)
    for grant in held:
        if grant.key in wanted:
            wanted[grant.key] = _with_both_modes(wanted[grant.key], grant)
    what = "; ".join(f"{subject} {', '.join(texts)}" for subject, texts in subjects.items())
    text = (
        f"{what}. A push may not use that until an admin runs"
        f" `{grant_command(app, wanted.values())}`, and then `shoal git sync {app}`"
    )
    if any(kind == GrantKind.VOLUME and name not in mounted for kind, name in wanted):
        text += (
            ". If a volume may start empty, you can instead remove its `name` and `external`"
        )
    return PermissionDenied(text).with_code(ErrorCode.NEEDS_GRANT)


def _ungrantable(
    subject: str, privileges: Iterable[str], *, has_options: bool
) -> PermissionDenied:
    text = (
        f"{subject} {', '.join(dict.fromkeys(privileges))}: that needs the role admin, and"
        " cannot be granted to a git source. An admin can deploy this service with"
        " `shoal deploy`, and pushes must then leave it unchanged"
    )
    if has_options:
        text += (
            ". Once an admin has deployed a volume with `driver_opts`, a grant of that volume"
            " covers it with those options"
        )
    return PermissionDenied(text)


def _with_both_modes(one: Grant, other: Grant) -> Grant:
    if one.covers(other):
        return one
    return replace(
        one, mode="".join(right for right in "rwm" if right in one.mode + other.mode)
    )
