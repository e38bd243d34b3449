"""Image references in BuildKit's LLB definitions."""

import hashlib

import pytest

from agent.build.buildkit.definitions import definition_of, image_of
from proto.buildkit import ops_pb2
from shoal.model.errors import InvalidArgument, Unimplemented


def test_image_round_trips_through_definition() -> None:
    definition = definition_of("sha256:abc")
    assert image_of(definition) == "sha256:abc"
    first, last = getattr(definition, "def")
    [named] = ops_pb2.Op.FromString(last).inputs
    assert named.digest == f"sha256:{hashlib.sha256(first).hexdigest()}"
    assert list(definition.metadata) == [named.digest]


def test_definitions_without_image_are_rejected() -> None:
    with pytest.raises(Unimplemented, match="result of another build"):
        image_of(ops_pb2.Definition())
    with pytest.raises(InvalidArgument, match="cannot be read"):
        image_of(ops_pb2.Definition.FromString(b"\x0a\x01\xff"))
