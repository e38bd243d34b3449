"""Docker's rules and messages for `docker rmi`."""

import pytest

from agent.images.on_disk.catalog import ImageRecord
from agent.images.on_disk.removal import ImageUser, decide_removal
from shoal.model.errors import Conflict
from shoal.model.formats.image_reference import parse_reference

_ID = "sha256:" + "1" * 64
_DIGEST = "docker.io/library/a@sha256:" + "2" * 64
_STOPPED = (ImageUser(owner="c" * 64, running=False),)
_RUNNING = (ImageUser(owner="d" * 64, running=True),)


def record(*tags: str, digests: tuple[str, ...] = ()) -> ImageRecord:
    full = tuple(parse_reference(tag).full for tag in tags)
    return ImageRecord(id=_ID, manifest=_ID, tags=full, digests=digests)


def test_removing_one_of_several_tags_keeps_image() -> None:
    removal = decide_removal(record("a:1", "b:1"), parse_reference("a:1"), (), force=False)
    assert removal.untagged == ("docker.io/library/a:1",)
    assert not removal.deleted


def test_removing_last_tag_also_removes_repository_digests() -> None:
    image = record("a:1", digests=(_DIGEST,))
    removal = decide_removal(image, parse_reference("a:1"), (), force=False)
    assert removal.untagged == ("docker.io/library/a:1", _DIGEST)
    assert removal.deleted


def test_remove_by_id_needs_force_for_several_repositories() -> None:
    with pytest.raises(Conflict, match="is referenced in multiple repositories"):
        decide_removal(record("a:1", "b:1"), None, (), force=False)
    assert decide_removal(record("a:1", "b:1"), None, (), force=True).deleted


@pytest.mark.parametrize(
    ("uses", "force", "sentence"),
    [
        (_STOPPED, False, r"\(must be forced\) - image is being used by stopped container c"),
        (_RUNNING, False, r"\(cannot be forced\) - image is being used by running container d"),
        (_RUNNING, True, r"\(cannot be forced\)"),
        (_STOPPED + _RUNNING, False, "is being used by running container d"),
    ],
)
def test_remove_by_id_conflicts_if_image_is_in_use(
    uses: tuple[ImageUser, ...], force: bool, sentence: str
) -> None:
    with pytest.raises(Conflict, match=sentence):
        decide_removal(record("a:1"), None, uses, force=force)


def test_forced_removal_only_untags_image_of_running_container() -> None:
    removal = decide_removal(record("a:1"), parse_reference("a:1"), _RUNNING, force=True)
    assert removal.untagged == ("docker.io/library/a:1",)
    assert not removal.deleted
    assert decide_removal(record("a:1"), parse_reference("a:1"), _STOPPED, force=True).deleted
