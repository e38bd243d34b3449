"""Parses containers' `policy.json`: the requirements for images, by name. Pure.

Parsing is strict: an unknown or duplicate key invalidates the whole file, because a misspelled
rule must not accept anything. Requirements that Shoal cannot check are parsed, and reject the
images they apply to. Only the `docker` transport is used; its scopes are image names.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

import msgspec

from agent.images.trust.identity import Identity, MatchRepoDigestOrExact
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import Reference
from shoal.model.formats.utf8 import decode_file
from shoal.model.formats.wording import no_break_space_hint

_TRANSPORT = "docker"
_COMMENTS = ("//", "/*", "#")
_WILDCARD = re.compile(r"\*\.[^/:*]+")
_NAME = re.compile(r"[^*/]+(?:/[^*/]+)*")
_KEY_TYPES = ("GPGKeys", "signedByGPGKeys", "X509Certificates", "signedByX509CAs")
_TYPES = "insecureAcceptAnything, reject, signedBy, sigstoreSigned"


class _Requirement(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    forbid_unknown_fields=True,
    tag_field="type",
    rename="camel",
):
    """The base of all requirement kinds, tagged by `type`."""


class AcceptAnything(_Requirement, frozen=True, kw_only=True, tag="insecureAcceptAnything"):
    """Accepts every image."""


class Reject(_Requirement, frozen=True, kw_only=True, tag="reject"):
    """Accepts no image."""


class SignedBy(_Requirement, frozen=True, kw_only=True, tag="signedBy"):
    """Requires an OpenPGP ("simple signing") signature by one of the given keys."""

    key_type: str
    key_path: str | None = None
    key_paths: tuple[str, ...] | None = None
    key_data: bytes | None = None
    signed_identity: Identity = MatchRepoDigestOrExact()

    def __post_init__(self) -> None:
        if self.key_type not in _KEY_TYPES:
            raise ValueError(f"keyType {self.key_type!r} must be 'GPGKeys'")
        _check_one_of(self, "keyPath", "keyPaths", "keyData")


class SignedBaseLayer(_Requirement, frozen=True, kw_only=True, tag="signedBaseLayer"):
    """A requirement that `policy.json` allows, but that no tool implements."""

    base_layer_identity: Identity


class SigstoreSigned(_Requirement, frozen=True, kw_only=True, tag="sigstoreSigned"):
    """Requires a sigstore `cosign` signature by one of the given public keys."""

    key_path: str | None = None
    key_paths: tuple[str, ...] | None = None
    key_data: bytes | None = None
    key_datas: tuple[bytes, ...] | None = None
    fulcio: Mapping[str, Any] | None = None
    pki: Mapping[str, Any] | None = None
    rekor_public_key_path: str | None = None
    rekor_public_key_paths: tuple[str, ...] | None = None
    rekor_public_key_data: bytes | None = None
    rekor_public_key_datas: tuple[bytes, ...] | None = None
    signed_identity: Identity = MatchRepoDigestOrExact()

    def __post_init__(self) -> None:
        _check_one_of(self, "keyPath", "keyPaths", "keyData", "keyDatas", "fulcio", "pki")


Requirement = AcceptAnything | Reject | SignedBy | SignedBaseLayer | SigstoreSigned
Requirements = Annotated[tuple[Requirement, ...], msgspec.Meta(min_length=1)]


class Policy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Requirements by transport and scope; `default` is for all other images."""

    default: Requirements
    transports: Mapping[str, Mapping[str, Requirements]] = {}


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """The requirements an image must all meet; `scope` is their key in the policy file."""

    scope: str
    requirements: tuple[Requirement, ...]


def parse_policy(content: bytes, name: str) -> Policy:
    """Parse a policy, or raise InvalidArgument with the file's `name` and the location."""
    text = decode_file(content, name)
    try:
        policy = msgspec.convert(
            json.loads(text, object_pairs_hook=_without_repetition), Policy
        )
    except json.JSONDecodeError as error:
        has_comment = text[error.pos :].lstrip().startswith(_COMMENTS)
        hint = ": the format has no comments" if has_comment else no_break_space_hint(text)
        raise InvalidArgument(f"{name} is not valid JSON: {error}{hint}") from error
    except (ValueError, RecursionError) as error:  # `msgspec.ValidationError` is one
        hint = f" (types are {_TYPES})" if "Invalid value" in str(error) else ""
        raise InvalidArgument(f"{name} is invalid: {error}{hint}") from error
    for scope in policy.transports.get(_TRANSPORT, {}):
        _check_scope(scope, name)
    return policy


def find_rule(policy: Policy, image: Reference | None) -> Rule:
    """Return the most specific rule for an image; `image` is None if unnamed."""
    scopes = policy.transports.get(_TRANSPORT, {})
    for scope in (*(scopes_of(image) if image is not None else ()), ""):
        if scope in scopes:
            return Rule(scope=scope or _TRANSPORT, requirements=scopes[scope])
    return Rule(scope="default", requirements=policy.default)


def scopes_of(image: Reference) -> Iterator[str]:
    """Yield all scopes that an image belongs to, the most specific first.

    >>> from shoal.model.formats.image_reference import parse_reference
    >>> list(scopes_of(parse_reference("r.example:80/a/b:1")))
    ['r.example:80/a/b:1', 'r.example:80/a/b', 'r.example:80/a', 'r.example:80', '*.example']
    """
    if image.digest is not None:
        yield f"{image.name}@{image.digest}"
    if image.tag is not None:
        yield f"{image.name}:{image.tag}"
    name = image.name
    while name:
        yield name
        name = name.rpartition("/")[0]
    host = image.domain.partition(":")[0]
    while "." in host:
        host = host.partition(".")[2]
        yield f"*.{host}"


def _check_scope(scope: str, name: str) -> None:
    """Reject a scope that matches no image, such as `busybox` without a registry."""
    host = scope.partition("/")[0]
    is_host = bool(set(host) & {".", ":"}) or host == "localhost" or host.lower() != host
    if scope and not (_WILDCARD.fullmatch(scope) or (is_host and _NAME.fullmatch(scope))):
        raise InvalidArgument(
            f"{name} is invalid: the scope {scope!r} would match no image: it must be HOST,"
            " HOST/PATH, HOST/PATH:TAG or *.DOMAIN, like 'docker.io/library/busybox'"
        )


def _without_repetition(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        keys = [key for key, _ in pairs]
        repeated = next(key for key in keys if keys.count(key) > 1)
        raise ValueError(f"the key {repeated!r} appears twice in one object")
    return found


def _check_one_of(requirement: msgspec.Struct, *names: str) -> None:
    fields = {field.encode_name: field.name for field in msgspec.structs.fields(requirement)}
    given = [name for name in names if getattr(requirement, fields[name]) is not None]
    if len(given) != 1:
        found = f", not {' and '.join(given)}" if given else ""
        raise ValueError(f"it needs exactly one of {', '.join(names)}{found}")
