"""Resolves the bind mounts of the project directory for a plan or a deploy.

See `shoal.model.apps.files.project_binds`, and "Binds of the project's folder" in
docs/design/apps.md#binds-of-the-projects-folder.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from functools import partial

from msgspec.structs import astuple, replace

from manager.agents.node_queries import AskAgent
from manager.apps.compose.app_spec import AppService, AppSpec, ProjectBind, chosen_services
from manager.apps.compose.conversion import convert
from manager.apps.history.versions import current_specs, stored_versions
from manager.apps.volumes import conversion_notices, file_edits, pinning_binds
from manager.apps.volumes.bind_contents import Root
from manager.apps.volumes.bind_images import ReusableImages
from manager.apps.volumes.bind_layout import Layout, layout_of
from manager.apps.volumes.bind_mounts import BindMounts, Images, seeds_of
from manager.apps.volumes.bind_volumes import (
    bind_volumes,
    known_volumes,
    last_change,
    left_out_until,
    nodes_with,
    not_in_git,
    taken_names,
    volumes_of_app,
    written_volumes,
)
from manager.apps.volumes.converted_binds import ConvertedBinds
from manager.apps.volumes.folder_sources import (
    Document,
    deployed_sources,
    travelling_sources,
    with_relative_sources,
)
from manager.apps.volumes.left_edits import EarlierDeploys, left_edit_risk
from manager.apps.volumes.seed_states import VolumeState, volume_states
from manager.apps.volumes.writable_bind_advice import WritableBindAdvice
from manager.cluster_objects.operations import ClusterOperations
from manager.state.mixed_versions import runs_before
from manager.state.source_grants import ungranted
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.apps.files.project_binds import FOLLOW_KEY, BindRoot
from shoal.model.apps.names import service_key
from shoal.model.apps.records import AppOrigin
from shoal.model.apps.risks import RiskyChange
from shoal.model.apps.versions import short_name
from shoal.model.defaults import mounts_in
from shoal.model.errors import InvalidArgument
from shoal.model.spec.service import ServiceSpec

_Use = tuple[ServiceSpec, ProjectBind]


class ProjectBinds:
    """Converts a deploy request's project, turning its relative bind mounts into mounts."""

    def __init__(
        self, operations: ClusterOperations, ask: AskAgent, app: str, request: DeployRequest
    ) -> None:
        self._view = view = operations.memory
        self._ask = ask
        self._app = app
        self._request = request
        self._current = current_specs(view, app)
        self._last_version = max((v.number for v in stored_versions(view, app)), default=0)
        self._known = known_volumes(view, app)
        self._reusable = ReusableImages(operations, app, ask)
        self._states: dict[str, VolumeState] = {}
        self._left: dict[str, str] = {}  # by path: volumes that `:ro` leaves behind

    async def roots(self) -> list[BindRoot]:
        """Return the project paths that the client must scan for files to upload."""
        _, layout, roots = await self._survey(await self._document(has_files=True))
        sent = await self._sent_states(roots)
        found = [
            BindRoot(
                path=path,
                volume=root.volume.name if root.volume is not None else "",
                excluded=_outermost(layout.volumes_below(path)),
                is_new=root.volume is not None and not root.state.exists,
                is_written=root.state.may_be_written,
                follows=root.follows,
                has_followed=bool(root.current and root.current.follows),
                known=tuple(sorted(root.reusable)),
                untracked=()
                if root.volume
                else not_in_git(self._view, self._app).get(path, ()),
            )
            for path, root in roots.items()
        ]
        return [
            file_edits.with_sent(bind, roots[bind.path], sent[bind.volume])
            if bind.volume in sent
            else bind
            for bind in found
        ]

    async def _sent_states(self, roots: Mapping[str, Root]) -> dict[str, VolumeState]:
        """Ask what earlier deploys have sent to the volumes that the caller may see."""
        names, silent = [], {}
        for root in roots.values():
            if root.volume is not None and root.state.silent and not root.state.is_written:
                silent[root.volume.name] = root.state
            has_files = root.state.is_written or root.may_lose_untracked
            if root.volume is not None and root.is_known and has_files:
                name = root.volume.name
                specs = (service.spec for service in self._view.services())
                users = [s for s in specs if any(m.source == name for m in mounts_in(s))]
                users = [
                    ungranted(self._view, current_caller(), s) for s in (*users, root.service)
                ]
                if not (caller_is_limited() and await self._reusable.is_privileged(users)):
                    names.append(name)
        return silent | await volume_states(self._view, names, self._ask, with_files=True)

    async def resolved(self) -> tuple[AppSpec, ConvertedBinds]:
        """Return the app with bind mounts added to the selected services' specs."""
        document = await self._document(has_files=bool(self._request.binds))
        app, layout, roots = await self._survey(document)
        if refusals := [text for root in roots.values() for text in self._refusals(root)]:
            raise InvalidArgument.listing(refusals)
        volumes = {path: v for path, root in roots.items() if (v := root.wanted_volume)}
        images = {path: root.images for path, root in roots.items()}
        mounts = BindMounts(app.name, Layout({**layout.volumes, **volumes}), images)
        chosen = self._chosen(app)
        notices, details = conversion_notices.path_notices(
            self._view, app, chosen, mounts, roots
        )
        # A deploy gives its advice on a path once, when it creates the volume.
        known = {path for path, root in roots.items() if root.is_known}
        new, earlier = (
            WritableBindAdvice(chosen.values(), roots, paths)
            for paths in (roots.keys() - known, known)
        )
        notices += new.notices()
        details += earlier.notices()
        for root in roots.values():
            notices += conversion_notices.silence_notices(root)
            notices += file_edits.left_out_again(root)
            details += conversion_notices.changed_notices(root)
        uploads = (content.image for root in roots.values() for content in root.uploads)
        left_edits = self._left_edits(roots)
        outcome = ConvertedBinds(
            volumes=volumes,
            admin_images=() if caller_is_limited() else tuple(filter(None, uploads)),
            written=self._written(),
            not_in_git=self._not_in_git(app, roots),
            not_uploaded=tuple(path for path, root in roots.items() if root.lacks_upload),
            released=frozenset(
                volume.name
                for path, volume in self._known.items()
                if path not in layout.volumes
                if path in self._left or not self._states[volume.name].may_be_written
            ),
            details=tuple(details),
            earlier_warnings=tuple(earlier.warnings()),
            of_app=tuple(name for name, (_, is_lasting) in left_edits.items() if is_lasting),
            risks=(*self._risks(app, roots), *(risk for risk, _ in left_edits.values())),
        )
        services = {**app.services, **{key: mounts.added_to(s) for key, s in chosen.items()}}
        warnings = (*app.warnings, *new.warnings(), *self._warnings(chosen, mounts, roots))
        app = replace(app, warnings=warnings)
        return replace(app, services=services, notices=(*app.notices, *notices)), outcome

    def _refusals(self, root: Root) -> Iterator[str]:
        yield from root.refusals()
        # COMPAT(peer 0.8): Its agents would delete none of the files that Git does not track.
        for node in nodes_with(self._view, root.volume.name) if root.volume else ():
            if root.is_followed and runs_before(node, "0.9.0"):
                yield f"{root.path}: {FOLLOW_KEY} needs Shoal 0.9 on {node.name}: upgrade it"

    def _left_edits(self, roots: Mapping[str, Root]) -> dict[str, tuple[RiskyChange, bool]]:
        """Return by volume the risk of edits that are left out, and whether consent lasts."""
        earlier = EarlierDeploys(
            last=last_change(self._view, self._app),
            is_other_folder=self._is_other_folder(),
            of_app=volumes_of_app(self._view, self._app),
            left_out_until=left_out_until(self._view, self._app),
        )
        return {
            root.volume.name: (risk, root.local.report.is_compared)
            for root in roots.values()
            if root.volume and root.local and (risk := left_edit_risk(root, earlier))
        }

    def _is_other_folder(self) -> bool:
        last, origin = self._view.keyed(AppOrigin, self._app), self._request.origin
        return bool(last and origin and last.origin.directory != origin.directory)

    def _warnings(
        self, chosen: Mapping[str, AppService], mounts: BindMounts, roots: Mapping[str, Root]
    ) -> Iterator[str]:
        for root in roots.values():
            yield from file_edits.unsent_warnings(root, chosen.values(), mounts)
        yield from pinning_binds.pin_warnings(
            self._view, map(mounts.added_to, chosen.values()), roots
        )
        for path, volume in self._left.items():
            yield from pinning_binds.left_warnings(path, volume, self._states[volume])

    def _written(self) -> tuple[str, ...]:
        """Return the volumes that the app has written to, as far as any deploy has seen."""
        before = written_volumes(self._view, self._app)
        return tuple(
            name
            for name, state in sorted(self._states.items())
            if state.is_written or (state.silent and name in before)
        )

    def _not_in_git(
        self, app: AppSpec, roots: Mapping[str, Root]
    ) -> dict[str, tuple[str, ...]]:
        """Return the untracked files of read-only paths, also those of unselected services."""
        found = {path: root.local.not_in_git for path, root in roots.items() if root.local}
        found = {**not_in_git(self._view, self._app), **found}
        paths = {bind.path for service in app.services.values() for bind in service.binds}
        return {path: names for path, names in found.items() if names and path in paths}

    def _chosen(self, app: AppSpec) -> dict[str, AppService]:
        keys = chosen_services(app, self._request)
        return {key: service for key, service in app.services.items() if key in keys}

    async def _document(self, *, has_files: bool) -> Document:
        """Return the document with project paths made relative.

        If the client sends no files, absolute paths remain paths on the host.
        """
        document, origin = self._request.document, self._request.origin
        if origin is None:
            return document
        if has_files:
            sources = await travelling_sources(
                self._view, self._ask, self._app, document, origin.directory
            )
        else:
            sources = deployed_sources(document, origin.directory, self._current.values())
        return with_relative_sources(document, origin.directory, sources)

    async def _survey(self, document: Document) -> tuple[AppSpec, Layout, dict[str, Root]]:
        view, request = self._view, self._request
        self._states = await volume_states(
            view, [volume.name for volume in self._known.values()], self._ask
        )
        mounted = bind_volumes(self._current.values())
        # A service of an inactive profile keeps running, and may write at any time.
        inactive = set(map(service_key, request.inactive_services))
        in_use = bind_volumes(s for s in self._current.values() if short_name(s) in inactive)
        written = frozenset(in_use).union(
            path
            for path, volume in self._known.items()
            if (state := self._states[volume.name]).is_written
            or (state.silent and path in mounted)
        )
        app, written = await self._converted(document, written, in_use.keys())
        has_binds = any(service.binds for service in app.services.values())
        taken = taken_names(view, self._app) if has_binds else ()
        layout = layout_of(app, self._known, written, taken)
        _check_followed(app, layout)
        new = {volume.name for volume in layout.volumes.values()} - self._states.keys()
        self._states |= await volume_states(view, new, self._ask)
        users: dict[str, list[_Use]] = defaultdict(list)
        chosen = self._chosen(app)
        for key in sorted(app.services, key=lambda key: key not in chosen):
            for bind in app.services[key].binds:
                for path in layout.roots([bind]):
                    users[path].append((app.services[key].spec, bind))
        paths = layout.roots(bind for service in chosen.values() for bind in service.binds)
        roots = {
            path: await self._root(layout, path, users[path]) async for path in paced(paths)
        }
        return app, layout, roots

    async def _converted(
        self, document: Document, written: frozenset[str], in_use: Set[str]
    ) -> tuple[AppSpec, frozenset[str]]:
        """Return the app, and those of the `written` paths that keep their volumes."""
        request = self._request
        converting = partial(convert, self._app, document, request.files, request.images)
        app = await asyncio.to_thread(converting, written)
        kept = {path: self._known[path] for path in sorted(written - in_use)}
        left = pinning_binds.left_paths(self._view, app, self._current, kept)
        self._left = {path: volume.name for path, volume in kept.items() if path in left}
        if left:
            app = await asyncio.to_thread(converting, written - left)
        return app, written - left

    async def _root(self, layout: Layout, path: str, uses: Sequence[_Use]) -> Root:
        """Collect the state of a bound project path; `uses` lists selected services first."""
        volume = layout.volumes.get(path)
        name = volume.name if volume is not None else ""
        state = self._states.get(name, VolumeState())
        sharing = [s for s in self._current.values() if name in bind_volumes([s]).values()]
        current = self._current_images(uses, name, sharing)
        preferred = astuple(current) if current is not None else ()
        specs = [*(spec for spec, _ in uses), *sharing]
        running = [self._current.get(spec.name) for spec, _ in uses]
        return Root(
            path=path,
            service=uses[0][0],
            target=next((bind.target for _, bind in uses if bind.path == path), ""),
            follows=any(bind.follows and bind.path == path for _, bind in uses),
            volume=volume,
            state=state,
            is_known=volume is not None and volume == self._known.get(path),
            is_writable=any(not bind.read_only for _, bind in uses),
            leaves_volume=path in self._left and path in bind_volumes(self._current.values()),
            was_writable=any(s and pinning_binds.can_write(s, path) for s in running),
            has_copy=any(
                spec and pinning_binds.has_copy(spec, bind)
                for spec, (_, bind) in zip(running, uses, strict=True)
            ),
            must_exist=any(bind.must_exist and bind.path == path for _, bind in uses),
            current=current,
            reusable=await self._reusable.for_path(preferred, name, state, specs),
            local=self._request.binds.get(path),
            last_version=self._last_version,
        )

    def _current_images(
        self, uses: Sequence[_Use], volume: str, sharing: Sequence[ServiceSpec]
    ) -> Images | None:
        """Return the uploaded images now mounted for a path; None if it is not mounted."""
        running = [(self._current[s.name], bind) for s, bind in uses if s.name in self._current]
        if volume:
            return seeds_of([*(spec for spec, _ in running), *sharing]).get(volume)
        for spec, bind in running:
            for mount in mounts_in(spec):
                if mount.type == "image" and mount.target == bind.target:
                    return Images.of(mount)
        return None

    def _risks(self, app: AppSpec, roots: Mapping[str, Root]) -> Iterator[RiskyChange]:
        is_other_folder = self._is_other_folder()
        for root in roots.values():
            yield from conversion_notices.root_risks(root, is_other_folder=is_other_folder)
            yield from file_edits.edit_risks(root)
            yield from file_edits.replacement_risks(root)
        for path, name in self._left.items():
            specs = self._current.values()
            yield from pinning_binds.leaving_risks(
                specs, path, name, self._states[name], is_written=name in self._written()
            )
        former = {
            volume.name: path
            for path, volume in self._known.items()
            if self._states[volume.name].may_be_written
        }
        for service in self._chosen(app).values() if former else ():
            yield from conversion_notices.takeover_risks(self._view, service, app, former)


def _check_followed(app: AppSpec, layout: Layout) -> None:
    for key, service in app.services.items():
        for bind in service.binds:
            if bind.follows and (root := layout.root_of(bind.path)) != bind.path:
                raise InvalidArgument(
                    f"service {key}: {bind.path} is part of the volume for {root}, so give"
                    f" {FOLLOW_KEY} to the mount of {root}"
                )


def _outermost(paths: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(
        path for path in paths if not any(path.startswith(f"{other}/") for other in paths)
    )
