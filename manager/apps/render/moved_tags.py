"""Decides what a deploy does about tags that have moved. Pure.

A newer image may migrate data for good, so an app with data keeps its public images. But CI
jobs push to a tag and deploy it, and must not succeed with the old code. See
docs/reference/rollbacks.md#tags-that-have-moved.
"""

from collections.abc import Iterable, Iterator

from manager.apps.history.removed_images import removed_images
from manager.apps.history.version_notes import note_of
from manager.apps.history.versions import stored_versions
from manager.apps.intents.kinds import Deploy, StaleTag
from manager.state.app_policies.service_data import app_has_data
from manager.state.view import View
from shoal.model.apps.updates import update_command
from shoal.model.apps.versions import VersionState
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.wording import first_names

_NAMED = 5


def keeps_images(view: View, app: str) -> bool:
    """Whether an app has data, or has left some. Any of its services can change that data."""
    return bool(app) and (app_has_data(view, app) or bool(removed_images(view, app)))


def moved_tag_warnings(app: str, tags: Iterable[StaleTag]) -> Iterator[str]:
    """Name each tag that has moved without its services."""
    for tag in tags:
        if not tag.lookup_error:
            yield (
                f"{_has_moved(tag)}. To take the new image, run"
                f" `{update_command(app, tag.services)}`; to follow the tag, set"
                " pull_policy: always"
            )


def check_stale_tags(view: View, deploy: Deploy, *, has_changes: bool) -> None:
    """Refuse a deploy that is probably meant to bring an image which it does not bring.

    No consent lifts this: with `--yes`, either a CI job would succeed with old code, or
    another script would upgrade its database.
    """
    if deploy.is_from_git:
        return
    is_idle = not (has_changes or deploy.is_unbuilt)
    was_removed = not view.services_of_app(deploy.app.name)  # what has changed is unknown

    def is_expected(tag: StaleTag) -> bool:
        if parse_reference(tag.tag).is_official:
            return False
        is_recreated = was_removed and not tag.lookup_error
        return is_idle or is_recreated or _is_of_new_commit(view, deploy, tag)

    if lines := [_refusal(t) for t in deploy.stale_tags if deploy.pull or is_expected(t)]:
        raise InvalidArgument.listing(lines)


def _is_of_new_commit(view: View, deploy: Deploy, tag: StaleTag) -> bool:
    """Whether the image is named after the project's repository, which has a new commit."""
    if deploy.origin is None or deploy.commit is None:
        return False
    owner, _, rest = deploy.origin.repository.partition("/")[2].partition("/")
    first, has_namespace, _ = parse_reference(tag.tag).path.partition("/")
    name = rest.partition("/")[0]
    if not (first == owner if has_namespace else f"{first}-".startswith(f"{name}-")):
        return False
    versions = reversed(stored_versions(view, deploy.app.name))
    notes = (note_of(view, v) for v in versions if v.state is VersionState.DEPLOYED)
    last = next((note.commit.id for note in notes if note and note.commit), "")
    return last != deploy.commit.id


def _refusal(tag: StaleTag) -> str:
    if tag.lookup_error:
        return (
            f"cannot tell whether {tag.tag} has a new image for {_services(tag)}:"
            f" {tag.lookup_error}. To deploy the cluster's copy, set pull_policy: missing"
        )
    return (
        f"{_has_moved(tag)}. If you want the new image, run `shoal deploy --pull`, or set"
        " pull_policy: always. If not, set pull_policy: missing"
    )


def _has_moved(tag: StaleTag) -> str:
    return (
        f"the tag {tag.tag} has moved, but an app with data keeps the old image for"
        f" {_services(tag)}"
    )


def _services(tag: StaleTag) -> str:
    return f"service{'s' * (len(tag.services) > 1)} {first_names(tag.services, _NAMED)}"
