"""Matches signed names against image names: `signedIdentity` in `policy.json`. Pure.

A signature vouches for a digest under a name. Without the name check, a signed image of one
repository could pass for any other.
"""

from typing import assert_never

import msgspec
from msgspec.structs import replace

from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import Reference, parse_reference


class _Identity(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    forbid_unknown_fields=True,
    tag_field="type",
    rename="camel",
):
    """The base of all identity kinds, tagged by `type`."""


class MatchExact(_Identity, frozen=True, kw_only=True, tag="matchExact"):
    """The signed name must equal the image's name, including its tag or digest."""


class MatchRepoDigestOrExact(
    _Identity, frozen=True, kw_only=True, tag="matchRepoDigestOrExact"
):
    """The signed name and tag must match; for an image named by digest, any tag matches."""


class MatchRepository(_Identity, frozen=True, kw_only=True, tag="matchRepository"):
    """The signed name must be in the image's repository."""


class ExactReference(_Identity, frozen=True, kw_only=True, tag="exactReference"):
    """The signed name must be `dockerReference`, regardless of the image's name."""

    docker_reference: str

    def __post_init__(self) -> None:
        found = _parse(self.docker_reference)
        if found.tag is None and found.digest is None:
            raise ValueError(f"dockerReference {self.docker_reference!r} lacks a tag or digest")


class ExactRepository(_Identity, frozen=True, kw_only=True, tag="exactRepository"):
    """The signed name must be in `dockerRepository`, regardless of the image's name."""

    docker_repository: str

    def __post_init__(self) -> None:
        found = _parse(self.docker_repository)
        if found.tag is not None or found.digest is not None:
            raise ValueError(
                f"dockerRepository {self.docker_repository!r} must be {found.name!r}"
            )


class RemapIdentity(_Identity, frozen=True, kw_only=True, tag="remapIdentity"):
    """As `matchRepoDigestOrExact`, after `prefix` of the name is replaced by `signedPrefix`."""

    prefix: str
    signed_prefix: str


Identity = (
    MatchExact
    | MatchRepoDigestOrExact
    | MatchRepository
    | ExactReference
    | ExactRepository
    | RemapIdentity
)


def is_signed_for(identity: Identity, image: Reference, signed_name: str) -> bool:
    """Whether a signature for `signed_name` vouches for an image of this name."""
    try:
        signed = parse_reference(signed_name)
        match identity:
            case MatchExact():
                return _is_complete(signed) and signed.full == _tag_or_digest(image).full
            case MatchRepoDigestOrExact():
                return _has_tag_of(image, signed)
            case MatchRepository():
                return signed.name == image.name
            case ExactReference():
                return signed.full == parse_reference(identity.docker_reference).full
            case ExactRepository():
                return signed.name == parse_reference(identity.docker_repository).name
            case RemapIdentity():
                return _has_tag_of(_remap(identity, image), signed)
            case _:
                assert_never(identity)
    except InvalidArgument:  # the signed or remapped name is invalid
        return False


def _has_tag_of(image: Reference, signed: Reference) -> bool:
    if not _is_complete(signed):
        return False
    if image.tag is None:  # the digest is compared in any case
        return signed.name == image.name
    return signed.full == _tag_or_digest(image).full


def _tag_or_digest(image: Reference) -> Reference:
    """Drop the digest from a name that also has a tag; digests are checked separately."""
    return image if image.tag is None else replace(image, digest=None)


def _is_complete(signed: Reference) -> bool:
    return signed.tag is not None or signed.digest is not None


def _remap(identity: RemapIdentity, image: Reference) -> Reference:
    if not f"{image.name}/".startswith(f"{identity.prefix}/"):
        return image
    return parse_reference(identity.signed_prefix + image.full.removeprefix(identity.prefix))


def _parse(name: str) -> Reference:
    try:
        return parse_reference(name)
    except InvalidArgument as error:
        raise ValueError(f"{name!r} is not an image name: {error}") from error
