"""Records the image names that deployers set, to keep them from running privileged. Pure.

Records stay after a name is removed, since other nodes may still have copies under it. Only a
review app's go, once its images are deleted on all nodes.
"""

from collections.abc import Iterable
from datetime import datetime
from urllib.parse import quote

from msgspec.structs import replace

from manager.state.keyed_changes import put
from manager.state.view import View
from shoal.model.access.records import DeployerImages
from shoal.model.changes import Change
from shoal.model.errors import PermissionDenied
from shoal.model.formats.image_reference import Reference

MAX_LISTED = 500


def recording(view: View, images: Iterable[Reference], now: datetime) -> tuple[Change, ...]:
    """Return the changes that record any new images."""
    by_repository: dict[str, set[tuple[str, str]]] = {}
    for image in images:
        by_repository.setdefault(record_key(image), set()).add(
            (image.tag or "", image.digest or "")
        )
    changes: list[Change] = []
    for key, pairs in by_repository.items():
        stored = view.keyed(DeployerImages, key)
        record = stored or DeployerImages(id=DeployerImages.id_for(key), created_at=now)
        if record.has_all_tags or pairs.issubset(record.made):
            continue
        record = replace(record, made=tuple(sorted(pairs.union(record.made))), updated_at=now)
        if len(record.made) > MAX_LISTED:
            record = replace(record, made=(), has_all_tags=True)
        changes.append(put(view, record))
    return tuple(changes)


def is_from_deployer(view: View, image: Reference) -> bool:
    """Whether a deployer may have set the image that a name points to.

    Docker clients send a tag with the digest they resolved, so such a pair is checked too. A
    digest without a tag is the user's own choice, and is trusted.
    """
    record = view.keyed(DeployerImages, record_key(image))
    if record is None or image.tag is None:
        return False
    return record.has_all_tags or any(
        tag == image.tag and image.digest in (None, digest) for tag, digest in record.made
    )


def refusal(image: Reference, use: str) -> PermissionDenied:
    """Return the error for privileged use of a deployer's image; `use` describes it."""
    name = replace(image, digest=None).familiar
    return PermissionDenied(
        f"a deployer tagged an image as {name}, and {use}: pull or build it yourself; or, if"
        " you trust it, give it a new name with `docker tag`, or use"
        f" {image.familiar_name}@{image.digest or 'DIGEST'}"
    )


def record_key(image: Reference) -> str:
    return quote(image.name, safe="")
