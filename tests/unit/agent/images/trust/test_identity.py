"""Which image names a signature is valid for."""

import msgspec
import pytest

from agent.images.trust.identity import Identity, is_signed_for
from shoal.model.formats.image_reference import parse_reference

DIGEST = "sha256:" + "0" * 64
BY_DEFAULT = {"type": "matchRepoDigestOrExact"}
OTHER_TAG = {"type": "exactReference", "dockerReference": "v.example/y:3"}
OTHER_REPOSITORY = {"type": "exactRepository", "dockerRepository": "v.example/y"}
REMAPPED = {"type": "remapIdentity", "prefix": "m.example/v", "signedPrefix": "v.example"}


@pytest.mark.parametrize(
    ("identity", "image", "signed", "expected"),
    [
        ({"type": "matchExact"}, "r.example/x:1", "r.example/x:1", True),
        ({"type": "matchExact"}, "r.example/x:1", "r.example/x:2", False),
        ({"type": "matchExact"}, f"r.example/x@{DIGEST}", "r.example/x:1", False),
        (BY_DEFAULT, "r.example/x:1", "r.example/x:1", True),
        (BY_DEFAULT, f"r.example/x:1@{DIGEST}", "r.example/x:1", True),
        (BY_DEFAULT, f"r.example/x:1@{DIGEST}", "r.example/x:2", False),
        (BY_DEFAULT, f"r.example/x@{DIGEST}", "r.example/x:2", True),
        (BY_DEFAULT, f"r.example/x@{DIGEST}", "r.example/x", False),
        (BY_DEFAULT, "r.example/x:1", "r.example/x", False),
        (BY_DEFAULT, "x:1", "docker.io/library/x:1", True),
        ({"type": "matchRepository"}, "r.example/x:1", "r.example/x", True),
        ({"type": "matchRepository"}, "r.example/x:1", "r.example/y", False),
        ({"type": "matchRepository"}, "r.example/x:1", "no name", False),
        (OTHER_TAG, "x", "v.example/y:3", True),
        (OTHER_TAG, "x", "v.example/y:4", False),
        (OTHER_REPOSITORY, "x", "v.example/y:4", True),
        (OTHER_REPOSITORY, "x", "v.example/x", False),
        (REMAPPED, "m.example/v/x:1", "v.example/x:1", True),
        (REMAPPED, "m.example/v/x:1", "m.example/v/x:1", False),
        (REMAPPED, "m.example/vx:1", "m.example/vx:1", True),
    ],
)
def test_signed_identity_is_matched_by_policy_type(
    identity: dict[str, str], image: str, signed: str, expected: bool
) -> None:
    parsed = msgspec.convert(identity, Identity)
    assert is_signed_for(parsed, parse_reference(image).tagged(), signed) is expected


@pytest.mark.parametrize(
    ("identity", "sentence"),
    [
        ({"type": "exactReference", "dockerReference": "x"}, "lacks a tag or digest"),
        (
            {"type": "exactRepository", "dockerRepository": "x:1"},
            "must be 'docker.io/library/x'",
        ),
        ({"type": "exactRepository", "dockerRepository": "X Y"}, "'X Y' is not an image name"),
    ],
)
def test_invalid_identity_gets_a_specific_error(
    identity: dict[str, str], sentence: str
) -> None:
    with pytest.raises(msgspec.ValidationError, match=sentence):
        msgspec.convert(identity, Identity)
