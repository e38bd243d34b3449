"""Builds validation errors in Swarm's wording, and takes them apart for other APIs. Pure."""

import re
from collections.abc import Callable

import msgspec

from shoal.model.errors import (
    AlreadyExists,
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    Unimplemented,
)

_FIELD_AND_REST = re.compile(r"(?:([A-Z]\S*): )?(.*)", re.DOTALL)


def invalid(path: str, sentence: str) -> InvalidArgument:
    """Return the error for a value that is wrong.

    >>> str(invalid("Name", "must be given"))
    'rpc error: code = InvalidArgument desc = Name: must be given'
    """
    text = f"{path}: {sentence}" if path else sentence
    return InvalidArgument(f"rpc error: code = InvalidArgument desc = {text}", field=path)


def plain_sentence(error: ClusterError) -> str:
    """Return an error's text without its `rpc error: ...` prefix."""
    return re.sub(r"^rpc error: code = \w+ desc = ", "", str(error))


def without_field(error: ClusterError) -> tuple[str, str]:
    """Return the path that a `plain_sentence` begins with, if any, and the rest of it."""
    field, sentence = _FIELD_AND_REST.findall(plain_sentence(error))[0]
    return field, sentence


def unimplemented(path: str, sentence: str) -> Unimplemented:
    """Return the error for a value that would be valid but is not supported."""
    text = f"{path}: {sentence}" if path else sentence
    error = Unimplemented(f"rpc error: code = Unimplemented desc = {text}")
    error.field = path
    return error


def failed_precondition(sentence: str) -> FailedPrecondition:
    """Return the error for a valid request that the state of the cluster does not allow."""
    return FailedPrecondition(f"rpc error: code = FailedPrecondition desc = {sentence}")


def already_exists(kind: str, name: str) -> AlreadyExists:
    """Return the error for a name that is already in use, in Swarm's wording."""
    conflict = "name conflicts with an existing object: " if kind == "service" else ""
    return AlreadyExists(
        f"rpc error: code = AlreadyExists desc = {conflict}{kind} {name} already exists"
    )


def not_found(kind: str, text: str) -> NotFound:
    """Return the error for a name or id that does not exist."""
    return NotFound(f"{kind} {text} not found")


def ambiguous(kind: str, text: str, count: int) -> InvalidArgument:
    """Return the error for an id prefix that several objects have."""
    return InvalidArgument(f"{kind} {text} is ambiguous ({count} matches found)")


def out_of_sequence() -> OutOfSequence:
    """Return the error for an update based on a stale version."""
    return OutOfSequence("rpc error: code = Unknown desc = update out of sequence")


class Wording(msgspec.Struct, frozen=True):
    """An API's error format (Swarm or Engine), passed to validators that both APIs use."""

    invalid: Callable[[str, str], InvalidArgument]
    unimplemented: Callable[[str, str], Unimplemented]


def _engine_invalid(path: str, sentence: str) -> InvalidArgument:
    return InvalidArgument(sentence, field=path)


def _engine_unimplemented(path: str, sentence: str) -> Unimplemented:
    return Unimplemented(f"{path}: {sentence}")


SWARM_WORDING = Wording(invalid, unimplemented)
"""For services: Swarm's form, with the path of the field."""

ENGINE_WORDING = Wording(_engine_invalid, _engine_unimplemented)
"""For `docker run` containers: Docker's messages unchanged."""
