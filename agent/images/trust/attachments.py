"""Reads and encodes signatures stored as OCI artifacts, in `cosign`'s formats.

cosign 2 uses the tag `sha256-<hex>.sig`; cosign 3 creates a bundle that refers to the image.

A cluster node serves its stored signatures to other nodes under the `.sig` tag. The layers
embed their content (`data`), so one request is enough.
"""

import re
from collections.abc import Mapping, Sequence

import msgspec

from agent.images import manifest as documents
from agent.images.registry.repository import Repository
from agent.images.trust.bundle import SIGNATURE_PREDICATE
from agent.images.trust.signatures import BUNDLE, COSIGN, OPENPGP, Signature
from shoal.model.errors import InvalidArgument

_TAG = re.compile(r"sha256-([0-9a-f]{64})\.sig")
_ATTACHMENT = re.compile(r"sha256-[0-9a-f]{64}(?:\.(?:sig|att|sbom))?")
_ANNOTATION = "dev.cosignproject.cosign/signature"
_PREDICATE = "dev.sigstore.bundle.predicateType"
_EMPTY_CONFIG = b"{}"
_MAX_SIGNATURES = 100


class _Layer(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    media_type: str
    digest: str
    size: int
    annotations: Mapping[str, str] | None = None
    data: bytes | None = None


class _Artifact(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    schema_version: int = 2
    media_type: str = documents.OCI_MANIFEST
    config: _Layer
    layers: tuple[_Layer, ...]


class _Referrer(msgspec.Struct, frozen=True, kw_only=True):
    """Any manifest that refers to an image."""

    layers: tuple[_Layer, ...] | None = None
    annotations: Mapping[str, str] | None = None


class _Referrers(msgspec.Struct, frozen=True, kw_only=True):
    manifests: tuple[_Layer, ...] | None = None


def signed_digest(tag: str) -> str:
    """Return the digest that a signature tag belongs to; "" for any other tag.

    >>> signed_digest("sha256-" + 64 * "0" + ".sig")[:12]
    'sha256:00000'
    """
    match = _TAG.fullmatch(tag)
    return f"sha256:{match[1]}" if match else ""


def is_attachment(tag: str) -> bool:
    """Whether a tag names an attachment, such as a signature, rather than an image."""
    return _ATTACHMENT.fullmatch(tag) is not None


def encode_artifact(signatures: Sequence[Signature]) -> bytes:
    """Return the manifest of an artifact with these signatures."""
    layers = tuple(
        _Layer(
            media_type=entry.media_type,
            digest=documents.digest_of(entry.payload),
            size=len(entry.payload),
            annotations={_ANNOTATION: entry.signature},
            data=entry.payload,
        )
        for entry in signatures
    )
    config = _Layer(
        media_type=documents.OCI_CONFIG,
        digest=documents.digest_of(_EMPTY_CONFIG),
        size=len(_EMPTY_CONFIG),
        data=_EMPTY_CONFIG,
    )
    return msgspec.json.encode(_Artifact(config=config, layers=layers))


async def read_tagged(repository: Repository, digest: str) -> tuple[Signature, ...]:
    """Return an image's signatures from its `sha256-<hex>.sig` tag."""
    content = await repository.find_manifest(f"{digest.replace(':', '-')}.sig")
    if content is None:
        return ()
    return await _read_all(repository, _decode(content, _Artifact, digest).layers)


async def read_referring(repository: Repository, digest: str) -> tuple[Signature, ...]:
    """Return an image's signatures from all referrers, whose listed types may be wrong."""
    index = _decode(await repository.referrers(digest) or b"{}", _Referrers, digest)
    layers: list[_Layer] = []
    for entry in (index.manifests or ())[-_MAX_SIGNATURES:]:
        documents.check_sha256(entry.digest)
        content = await repository.find_manifest(entry.digest)
        referrer = _decode(content or b"{}", _Referrer, digest)
        # Attestations are bundles too, and may have many megabytes.
        if (referrer.annotations or {}).get(_PREDICATE) in (None, SIGNATURE_PREDICATE):
            layers += referrer.layers or ()
    return await _read_all(repository, layers)


def _decode[T](content: bytes, model: type[T], digest: str) -> T:
    try:
        return msgspec.json.decode(content, type=model)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidArgument(
            f"the signatures of {digest} are not a valid artifact: {error}"
        ) from error


async def _read_all(repository: Repository, layers: Sequence[_Layer]) -> tuple[Signature, ...]:
    known = [layer for layer in layers if layer.media_type in (BUNDLE, COSIGN, OPENPGP)]
    return tuple([await _read(repository, layer) for layer in known[:_MAX_SIGNATURES]])


async def _read(repository: Repository, layer: _Layer) -> Signature:
    documents.check_sha256(layer.digest)
    payload = layer.data
    if payload is None or documents.digest_of(payload) != layer.digest:
        payload = await repository.config(layer.digest)
    signature = (layer.annotations or {}).get(_ANNOTATION, "")
    return Signature(media_type=layer.media_type, payload=payload, signature=signature)
