"""Who made each version of an app, from which commit, and what its builds were given. Pure."""

from collections.abc import Mapping

from msgspec.structs import replace

from manager.apps.history.versions import current_specs
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.access.audit import Caller, CallerKind, clipped
from shoal.model.apps.records import BuildNote, Commit, ImageSource, VersionNote
from shoal.model.apps.versions import ENGINE_API, SHOAL_DEPLOY, UPDATES, AppVersion, short_name
from shoal.model.changes import Change, Delete
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import digest_in
from shoal.model.objects import EPOCH

_KEPT_COMMITS = 10


def note_of(view: View, version: AppVersion) -> VersionNote | None:
    """Return the version's note, unless it is of an earlier version with the same number.

    A version of the Engine API has no fixed time until it is stored.
    """
    # COMPAT(stored 0.2): A 0.2 manager leaves the notes behind when it removes an app.
    note = view.keyed(VersionNote, f"{version.app}/{version.number}")
    if note is None or note.source != version.source:
        return None
    return note if note.source == ENGINE_API or note.created_at == version.created_at else None


def noting(
    view: View,
    version: AppVersion,
    caller: Caller,
    commit: Commit | None = None,
    *,
    builds: Mapping[str, BuildNote] | None = None,
    images_from: ImageSource | None = None,
) -> tuple[Change, ...]:
    """Return the changes that store a new version's note, and delete those of pruned ones."""
    stored = {other.number: other for other in view.all_keyed(AppVersion, version.app)}
    if version.source != SHOAL_DEPLOY:
        earlier = _note_of_same_images(view, version, stored)
        commit = earlier.commit if earlier else None
        images_from = earlier.images_from if earlier and version.source not in UPDATES else None
    note = edit(
        view,
        VersionNote,
        f"{version.app}/{version.number}",
        None,
        created_at=EPOCH if version.source == ENGINE_API else version.created_at,
        source=version.source,
        person=clipped(caller.name if caller.kind is CallerKind.PERSON else str(caller)),
        commit=_clipped(commit) if commit else None,
        killed=(),
        builds=_with_builds(builds_of(view, version), builds or {}),
        images_from=images_from,
    )
    if not note:
        return ()
    oldest = version.number - 1  # this one may be stored in the same transaction
    pruned = (
        Delete(old)
        for old in view.all_keyed(VersionNote, version.app)
        if (number := int(old.id.rpartition("/")[2])) not in stored and number < oldest
    )
    return (*note, *pruned)


def noting_builds(
    view: View, version: AppVersion, builds: Mapping[str, BuildNote]
) -> tuple[Change, ...]:
    """Return the change for a deploy that adds no version, because it gives the same images."""
    if not builds or (note := note_of(view, version)) is None:
        return ()
    name = f"{version.app}/{version.number}"
    return edit(view, VersionNote, name, None, builds=_with_builds(note.builds, builds))


def builds_of(view: View, version: AppVersion) -> dict[str, BuildNote]:
    """Return the newest note of each of a version's built images, by the services' keys."""
    digests = {
        short_name(spec): digest_in(image_of(spec)) for spec in version.services.values()
    }
    versions = sorted(view.all_keyed(AppVersion, version.app), key=lambda other: other.number)
    return {
        key: build
        for other in versions
        if (note := note_of(view, other)) is not None
        for key, build in note.builds.items()
        if digests.get(key) == build.digest
    }


def _with_builds(
    known: Mapping[str, BuildNote], builds: Mapping[str, BuildNote]
) -> dict[str, BuildNote]:
    joined = dict(known)
    for key, build in builds.items():
        earlier = known.get(key, build)
        is_same = (earlier.digest, earlier.inputs) == (build.digest, build.inputs)
        others = [c for c in earlier.commits if is_same and c not in build.commits]
        joined[key] = replace(build, commits=(*others, *build.commits)[-_KEPT_COMMITS:])
    return joined


def _note_of_same_images(
    view: View, version: AppVersion, stored: dict[int, AppVersion]
) -> VersionNote | None:
    """Return the note of the restored version, or of the newest one with the same images."""
    numbers = [version.restores] if version.restores else sorted(stored, reverse=True)
    if version.source in UPDATES:  # it keeps the commit that runs
        version = replace(version, services=current_specs(view, version.app))
    for earlier in filter(None, map(stored.get, numbers)):
        if _images(earlier) == _images(version) and (note := note_of(view, earlier)):
            return note
    return None


def _images(version: AppVersion) -> dict[str, str]:
    return {name: image_of(spec) for name, spec in version.services.items()}


def _clipped(commit: Commit) -> Commit:
    subject = next(iter(commit.message.strip().splitlines()), "")
    return replace(
        commit, id=clipped(commit.id), message=clipped(subject), author=clipped(commit.author)
    )
