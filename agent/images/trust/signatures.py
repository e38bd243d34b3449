"""Data types for the signatures stored with an image. Pure."""

import msgspec

from shoal.model.errors import InvalidArgument

COSIGN = "application/vnd.dev.cosign.simplesigning.v1+json"
BUNDLE = "application/vnd.dev.sigstore.bundle.v0.3+json"
OPENPGP = "application/pgp-signature"

BY_OTHER_KEY = "a signature matches none of the policy's keys"


class Signature(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One signature, not yet verified.

    Attributes:
        media_type: `COSIGN`, `BUNDLE` or `OPENPGP`.
        payload: for `COSIGN` the JSON text that was signed, else the message that contains it.
        signature: of the payload, in base64; for `COSIGN` only.
    """

    media_type: str
    payload: bytes
    signature: str = ""


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """The image digest and name that a verified signature signs. Bundles have no name."""

    digest: str
    name: str | None


class Evidence(msgspec.Struct, frozen=True, kw_only=True):
    """An image's signatures and the digests that they may cover.

    Attributes:
        digests: of the image's manifest and indexes, already verified to refer to the image.
        signatures: signatures of any of these digests.
    """

    digests: tuple[str, ...] = ()
    signatures: tuple[Signature, ...] = ()

    def __add__(self, other: Evidence) -> Evidence:
        return Evidence(
            digests=tuple(dict.fromkeys((*self.digests, *other.digests))),
            signatures=tuple(dict.fromkeys((*self.signatures, *other.signatures))),
        )


class _Image(msgspec.Struct, frozen=True, rename="kebab"):
    docker_manifest_digest: str


class _Identity(msgspec.Struct, frozen=True, rename="kebab"):
    docker_reference: str


class _Critical(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    type: str
    image: _Image
    identity: _Identity


class _Payload(msgspec.Struct, frozen=True):
    critical: _Critical


def read_claim(payload: bytes, kind: str) -> Claim:
    """Parse the claim in a payload. The caller has verified its signature.

    `kind` is the required payload type, so a signature made for another purpose is rejected.

    Raises:
        InvalidArgument: it is not a payload of this type.
    """
    try:
        critical = msgspec.json.decode(payload, type=_Payload).critical
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"a signature's payload is invalid: {error}") from error
    if critical.type != kind:
        raise InvalidArgument(f"a signature is a {critical.type!r}, not a {kind!r}")
    digest, name = critical.image.docker_manifest_digest, critical.identity.docker_reference
    return Claim(digest=digest, name=name)
