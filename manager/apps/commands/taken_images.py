"""Chooses the images that `--images-from` takes from another app, or refuses them.

Built images get the names of the deploy's own builds, with the other app's digests. So the
app's versions keep them, its tokens may use them, and nothing refers to the other app.
"""

from collections.abc import Collection, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from manager.access.deployer_images import is_from_deployer
from manager.apps.api_views.history import history
from manager.apps.compose.app_spec import AppSpec
from manager.apps.history.history_store import existing_history
from manager.apps.history.version_notes import builds_of, note_of
from manager.apps.intents.kinds import TakenImages
from manager.apps.render.platform_notices import platform_refusal
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.updates.rolled_back_images import rolled_back_images
from manager.state.mixed_versions import require_managers_of
from manager.state.view import View, is_review_app
from shoal.common.engine_http.callers import caller_is_limited, caller_sees
from shoal.model.access.audit import clipped
from shoal.model.access.image_names import images_of
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.apps.names import service_key
from shoal.model.apps.records import BuildNote, Commit, ImageSource
from shoal.model.apps.version_ledger import SUCCEEDED, Attempt
from shoal.model.apps.versions import AppVersion, VersionState, short_name
from shoal.model.defaults import image_of
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from shoal.model.formats.image_reference import digest_in, parse_reference, without_digest
from shoal.model.formats.wording import first_names
from shoal.model.sidecars import is_sidecar, owner_names
from shoal.model.spec.service import ServiceSpec

_NAMED = 5
_STATES = {
    VersionState.FAILED: "has failed",
    VersionState.UNFINISHED: "is still being deployed",
    VersionState.SUPERSEDED: "was replaced before its deploy had ended",
    "held": "is a held canary, which waits for `shoal promote`",
    "partial": "has reached only some of its services",
}


def build_notes(
    operations: ClusterOperations, app: AppSpec, request: DeployRequest
) -> dict[str, BuildNote]:
    """Return what the request says about its builds. `app` has its images pinned."""
    digests = {short_name(s.spec): digest_in(image_of(s.spec)) for s in app.services.values()}

    def keyed(name: str, digest: str) -> str:
        return operations.sealer.digest(msgspec.json.encode((name, digest)), "build input")

    return {
        service_key(key): BuildNote(
            digest=digests[service_key(key)],
            inputs={clipped(name): keyed(name, digest) for name, digest in inputs.items()},
            commits=(clipped(request.commit.id),) if request.commit else (),
            by_deployer=caller_is_limited(),
        )
        for key, inputs in request.build_inputs.items()
        if service_key(key) in digests
    }


def taken_images(
    operations: ClusterOperations, app: AppSpec, request: DeployRequest
) -> TakenImages | None:
    """Return the images for the services of `app`; None if the request asks for none."""
    if request.images_from is None:
        return None
    view = operations.memory
    version = _tested_version(view, app.name, request.images_from)
    source = ImageSource(app=version.app, version=version.number)
    tested = {short_name(spec): spec for spec in version.services.values()}
    own = {short_name(service.spec): service.spec for service in app.services.values()}
    built = own.keys() & map(service_key, request.images)
    known, wanted = builds_of(view, version), build_notes(operations, app, request)
    if refusals := [
        f"service {key}: {source.description} {reason}"
        for key in sorted(built)
        if (reason := _mismatch(source, tested.get(key), known.get(key), wanted.get(key)))
    ]:
        raise InvalidArgument.listing(refusals)
    if request.commit and not built:
        _check_tags(view, version, request.commit, own)
    builds = {key: _taken_build(view, known[key], wanted[key], tested[key]) for key in built}
    guarded = _privileged_images(operations, own.values())
    pulled = [
        key
        for key in sorted(own.keys() - built)
        if _has_tag(tested.get(key), own[key]) and image_of(own[key]) not in guarded
    ]
    keys = [*pulled, *sorted(built)]
    _check_worked(view, version, [tested[key] for key in keys])
    digests = {image_of(own[key]): digest_in(image_of(tested[key])) for key in keys}
    of_deployers = {image_of(own[key]) for key in built if builds[key].by_deployer}
    untrusted = frozenset(spec.name for spec in own.values() if image_of(spec) in of_deployers)
    return TakenImages(source=source, digests=digests, builds=builds, untrusted=untrusted)


def _privileged_images(
    operations: ClusterOperations, specs: Collection[ServiceSpec]
) -> set[str]:
    """Return the tags to resolve as usual, because the other app's deployers choose digests.

    New sidecars are not in the store yet, so all count if the app has a privileged service.
    """
    privileged = [s for s in specs if operations.checks.known_privileges(operations.memory, s)]
    owners = {name for spec in specs for name in owner_names(spec)}
    sharing = [spec for spec in specs if is_sidecar(spec) or spec.name in owners]
    return set(map(image_of, (*privileged, *sharing))) if privileged else set()


def with_taken_notices(view: View, app: AppSpec, taken: TakenImages) -> AppSpec:
    """Name the commit and the digests of a pinned app. Raise if no node can run an image."""
    source = taken.source
    specs = sorted((service.spec for service in app.services.values()), key=short_name)
    if refusals := [
        f"service {short_name(spec)}: no node can run the image of {source.description}: {why}"
        for spec in specs
        if digest_in(image_of(spec)) in taken.digests.values()
        if (why := platform_refusal(view, spec))
    ]:
        raise InvalidArgument.listing(refusals)
    commits = {commit[:7] for build in taken.builds.values() for commit in build.commits[-1:]}
    of_commit = f", commit {', '.join(sorted(commits))}" if commits else ""
    notices = (f"The images come from {source.description}{of_commit}.", *_lines(specs, taken))
    return replace(app, notices=(*app.notices, *notices))


def _lines(specs: list[ServiceSpec], taken: TakenImages) -> Iterator[str]:
    for spec in specs:
        key, image = short_name(spec), image_of(spec)
        tested = taken.digests.get(without_digest(image))
        if tested is None:
            yield f"service {key} gets {image} as in any deploy, not from {taken.source.app}"
        elif tested == digest_in(image_of(spec)):
            yield f"service {key} gets {image}"
        else:
            yield (
                f"service {key} keeps {image}, although {taken.source.app} has tested {tested}."
                " In an app with data, --pull takes the tested images of registries"
            )


def _tested_version(view: View, app: str, source: ImageSource) -> AppVersion:
    """Return the version, if its deploy has succeeded. Without rights, nothing is looked up."""
    if source.app == app:
        raise InvalidArgument(
            f"--images-from names {app} itself: name the app to deploy with --app, or go back"
            " to an earlier version with `shoal rollback`"
        )
    if not caller_sees(source.app):
        raise PermissionDenied(
            "--images-from needs the right to deploy both apps. An admin can create such a"
            f" token with `shoal token create --app {app} --app OTHER`"
        )
    if is_review_app(view, source.app):
        raise InvalidArgument(
            f"{source.app} is a review app, whose images are deleted with it: deploy this"
            " project as a staging app, and take the images from there"
        )
    # COMPAT(peer 0.8): It would ignore the field in a request that is repeated there.
    require_managers_of(view, "0.9.0", "--images-from")
    found = existing_history(view, source.app)
    has_returned = found.ledger.attempt == Attempt(found.last_number, SUCCEEDED)
    last = (has_returned and found.current_number) or found.last_number
    if (version := found.numbered(source.version or last)) is None:
        raise NotFound(
            f"app {source.app} has no version {source.version}:"
            f" see `shoal history {source.app}`"
        )
    state = next(e.state for e in history(view, source.app) if e.version == version.number)
    if state != VersionState.DEPLOYED:
        raise _untested(version, _STATES[state])
    return version


def _check_worked(view: View, version: AppVersion, specs: list[ServiceSpec]) -> None:
    if not specs:
        raise _untested(version, "has no image that this deploy can take")
    unproven = existing_history(view, version.app).facts(version).unproven
    rolled_back = rolled_back_images(view, version.app)
    for spec in specs:
        if image_of(spec) in rolled_back:
            raise _untested(
                version, f"has an image for {short_name(spec)} that was rolled back"
            )
        if spec.name in unproven:
            raise _untested(version, f"has not worked in service {short_name(spec)}")


def _check_tags(
    view: View, version: AppVersion, commit: Commit, own: Mapping[str, ServiceSpec]
) -> None:
    """Refuse the other tags of another commit, as in `image: team/web:${COMMIT}`.

    The commit alone is no reason: one that changes no image adds no version.
    """
    note = note_of(view, version)
    if note is None or note.commit is None or note.commit.id == commit.id:
        return
    for spec in version.services.values():
        wanted = own.get(short_name(spec))
        if wanted is None or _has_tag(spec, wanted) or image_of(spec) == image_of(wanted):
            continue
        if parse_reference(image_of(spec)).name == parse_reference(image_of(wanted)).name:
            raise _untested(
                version,
                f"is of commit {note.commit.id[:7]}, and has not tested {image_of(wanted)}"
                f" of commit {commit.id[:7]}",
            )


def _untested(version: AppVersion, why: str) -> FailedPrecondition:
    app = version.app
    return FailedPrecondition(
        f"{app} version {version.number} {why}. Deploy this project successfully as {app}"
        f" first, or choose a version from `shoal history {app}` with --images-from"
        f" {app}:VERSION"
    )


def _mismatch(
    source: ImageSource,
    tested: ServiceSpec | None,
    known: BuildNote | None,
    wanted: BuildNote | None,
) -> str:
    """Return why the version's image is not what this deploy would build; "" if it is."""
    advice = f"Deploy this project as {source.app} first"
    if tested is None:
        return f"lacks this service. {advice}"
    if wanted is None:
        return "cannot be compared, because the request has no BuildInputs for the service"
    if known is None:
        return (
            "has no record of what its image was built from: Shoal 0.8 has deployed it, it was"
            f" set by hand, or files changed during its build. {advice}"
        )
    if known.commits and not set(wanted.commits) <= set(known.commits):
        return (
            f"was built from commit {known.commits[-1][:7]}, and this is commit"
            f" {wanted.commits[0][:7]}. {advice}, or check out that commit"
        )
    if differing := _differing(known.inputs, wanted.inputs):
        return (
            f"was built from other inputs: {first_names(differing, _NAMED)}. Both apps need the"
            f" same files and build settings. {advice}, or leave out --images-from"
        )
    return ""


def _differing(known: Mapping[str, str], wanted: Mapping[str, str]) -> list[str]:
    return sorted(name for name in {*known, *wanted} if known.get(name) != wanted.get(name))


def _taken_build(
    view: View, known: BuildNote, wanted: BuildNote, tested: ServiceSpec
) -> BuildNote:
    # A deployer may have replaced the tag between an admin's build and its deploy.
    images = (image for image in images_of(tested) if image.digest == known.digest)
    by_deployer = known.by_deployer or any(is_from_deployer(view, image) for image in images)
    commits = tuple(commit for commit in known.commits if commit in wanted.commits)
    return replace(known, commits=commits or known.commits, by_deployer=by_deployer)


def _has_tag(tested: ServiceSpec | None, own: ServiceSpec) -> bool:
    return tested is not None and image_of(tested).startswith(f"{image_of(own)}@")
