"""Decides which names `docker rmi` removes, and whether it deletes the image. Pure.

Rules and messages are the Docker Engine's, because scripts depend on both. Removing a name
untags the image; removing the last name also deletes it. The image of a stopped container is
removed only by force, that of a running one never. The store calls this under its lock.
"""

from collections.abc import Mapping, Sequence, Set

import msgspec

from agent.images.on_disk.catalog import ImageRecord
from shoal.model.errors import Conflict
from shoal.model.formats.image_reference import Reference, parse_reference, without_digest


class ImageUser(msgspec.Struct, frozen=True, kw_only=True):
    """A container or build that uses an image."""

    owner: str
    running: bool


class Removal(msgspec.Struct, frozen=True, kw_only=True):
    """The full names to remove, and whether to delete the image itself."""

    untagged: tuple[str, ...]
    deleted: bool


def decide_removal(
    record: ImageRecord,
    named: Reference | None,
    users: Sequence[ImageUser],
    *,
    force: bool,
    has_children: bool = False,
) -> Removal:
    """Decide the effect of `docker rmi`, by name (`named`) or by image id.

    An image with children is untagged but not deleted.

    Raises:
        Conflict: the image cannot be removed, or only with `force`.
    """
    if named is not None:
        found = _by_name(record, named, users, force=force)
        return msgspec.structs.replace(found, deleted=found.deleted and not has_children)
    names = (*record.tags, *record.digests)
    if has_children:
        raise _conflict(record, "cannot", "image has dependent child images")
    for user in users:
        if user.running:
            raise _conflict(record, "cannot", _used_by("running", user))
    if names and not force and not _is_in_one_repository(record):
        raise _conflict(record, "must", "image is referenced in multiple repositories")
    if users and not force:
        raise _conflict(record, "must", _used_by("stopped", users[0]))
    return Removal(untagged=names, deleted=True)


def deleted_in_order(
    digests: Mapping[str, Set[str]], freed_layers: Set[str]
) -> list[tuple[str, str]]:
    """List deleted images, each before the layers that it was the last to have."""
    last_owner = {
        layer: image for image, own in digests.items() for layer in own & freed_layers
    }
    return [
        ("Deleted", name)
        for image, own in digests.items()
        for name in (image, *sorted(layer for layer in own if last_owner.get(layer) == image))
    ]


def _by_name(
    record: ImageRecord, named: Reference, users: Sequence[ImageUser], *, force: bool
) -> Removal:
    if not force and users and _is_in_one_repository(record):
        raise Conflict(
            f'conflict: unable to remove repository reference "{named.familiar}" (must force)'
            f" - container {users[0].owner[:12]} is using its referenced image"
            f" {_short_id(record.id)}"
        )
    full = f"{named.name}@{named.digest}" if named.digest is not None else named.full
    untagged = [full]
    tags = [tag for tag in record.tags if tag != full]
    if named.digest is None and named.name not in {parse_reference(tag).name for tag in tags}:
        untagged += [entry for entry in record.digests if without_digest(entry) == named.name]
    remaining = [*tags, *(entry for entry in record.digests if entry not in untagged)]
    running = any(user.running for user in users)
    in_use = bool(users) and (running or not force)
    return Removal(untagged=tuple(untagged), deleted=not remaining and not in_use)


def _conflict(record: ImageRecord, how: str, reason: str) -> Conflict:
    return Conflict(
        f"conflict: unable to delete {_short_id(record.id)} ({how} be forced) - {reason}"
    )


def _used_by(kind: str, user: ImageUser) -> str:
    return f"image is being used by {kind} container {user.owner[:12]}"


def _is_in_one_repository(record: ImageRecord) -> bool:
    """Whether all of the image's names are in one repository, with at most one tag."""
    names = {parse_reference(name).name for name in (*record.tags, *record.digests)}
    return len(names) == 1 and len(record.tags) <= 1


def _short_id(image_id: str) -> str:
    return image_id.removeprefix("sha256:")[:12]
