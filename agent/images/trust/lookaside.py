"""Fetches OpenPGP image signatures from the lookaside storage set in `registries.d`.

A repository's signatures are at `BASE/PATH@sha256=HEX/signature-1` and so on, without a gap.
`registries.d` has YAML files with the base for each registry, namespace or repository.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path

import aiohttp
import msgspec
from yarl import URL

from agent.images.trust.policy import scopes_of
from agent.images.trust.signatures import OPENPGP, Signature
from shoal.common.linux.listings import matching
from shoal.common.outbound import http_client
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.formats.image_reference import Reference
from shoal.model.formats.utf8 import decode_file

_DEFAULT_BASE = "file:///var/lib/containers/sigstore"
_MAX_SIGNATURES = 100
_SIZE_LIMIT = 4 << 20
_TIMEOUT = aiohttp.ClientTimeout(total=60, connect=10)
_OK, _NOT_FOUND = 200, 404


class _Section(msgspec.Struct, frozen=True, kw_only=True):
    lookaside: str = ""
    sigstore: str = ""  # its former name


class _File(msgspec.Struct, frozen=True, kw_only=True, rename="kebab"):
    default_docker: _Section | None = None
    docker: Mapping[str, _Section] | None = None


async def read_lookaside(
    directory: Path, reference: Reference, digest: str
) -> tuple[Signature, ...]:
    """Fetch a digest's OpenPGP signatures. `directory` is `registries.d`.

    Raises:
        InvalidArgument: the configuration is wrong.
        Unavailable: the signatures cannot be read.
    """
    base = await asyncio.to_thread(find_base, directory, reference)
    place = URL(f"{base.rstrip('/')}/{reference.path}@{digest.replace(':', '=')}")
    if place.scheme == "file":
        return await asyncio.to_thread(_read_directory, Path(place.path))
    if place.scheme not in ("http", "https"):
        raise InvalidArgument(
            f"lookaside {base!r} in {directory} must begin with file://, http:// or https://"
        )
    try:
        async with http_client.http_session(_TIMEOUT) as session:
            return await _download(session, place)
    except (aiohttp.ClientError, TimeoutError) as error:
        reason = http_client.failure_reason(error)
        raise Unavailable(f"signatures at {place} cannot be read: {reason}") from error


def find_base(directory: Path, reference: Reference) -> str:
    """Return the base URL of the signatures for an image. Blocking."""
    sections: dict[str, _Section] = {}
    sources: dict[str, Path] = {}
    for file in sorted(matching(directory, "*.yaml")):
        found = _parse(file)
        default = {"": found.default_docker} if found.default_docker is not None else {}
        for scope, section in {**default, **(found.docker or {})}.items():
            if scope in sections:
                called = f"{scope!r} of docker" if scope else "default-docker"
                raise InvalidArgument(f"{called} is both in {sources[scope]} and in {file}")
            sections[scope], sources[scope] = section, file
    for scope in (*scopes_of(reference), ""):
        section = sections.get(scope, _Section())
        if section.lookaside or section.sigstore:
            return section.lookaside or section.sigstore
    return _DEFAULT_BASE


def _parse(file: Path) -> _File:
    try:
        text = decode_file(file.read_bytes(), str(file))
        return msgspec.yaml.decode(text, type=_File | None) or _File()
    except OSError as error:
        raise InvalidArgument(f"{file} cannot be read: {error.strerror}") from error
    except msgspec.DecodeError as error:
        reason = " ".join(str(error).split())
        raise InvalidArgument(f"{file} is invalid: {reason}") from error


def _read_directory(place: Path) -> tuple[Signature, ...]:
    found = []
    for number in range(1, _MAX_SIGNATURES + 1):
        file = place / f"signature-{number}"
        try:
            found.append(Signature(media_type=OPENPGP, payload=file.read_bytes()))
        except FileNotFoundError:
            break
        except OSError as error:
            raise Unavailable(f"signature {file} cannot be read: {error.strerror}") from error
    return tuple(found)


async def _download(session: aiohttp.ClientSession, place: URL) -> tuple[Signature, ...]:
    found = []
    for number in range(1, _MAX_SIGNATURES + 1):
        url = place / f"signature-{number}"
        answer = await http_client.send_request(session, "GET", url)
        try:
            if answer.status == _NOT_FOUND:
                break
            if answer.status != _OK:
                raise Unavailable(f"signature {url} cannot be read: status {answer.status}")
            payload = await http_client.read_small_body(answer, _SIZE_LIMIT)
        finally:
            answer.release()
        found.append(Signature(media_type=OPENPGP, payload=payload))
    return tuple(found)
