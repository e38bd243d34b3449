"""Sigstore bundles, the signatures of cosign 3: an in-toto statement in a DSSE envelope. Pure.

Transparency log entries and timestamps in a bundle are ignored: only the key counts. The
`sigstore` library does not help here, since it verifies only certificates.
"""

from collections.abc import Callable, Mapping

import msgspec

from agent.images.trust.signatures import BY_OTHER_KEY, Claim
from shoal.model.errors import InvalidArgument

_STATEMENT = "application/vnd.in-toto+json"
SIGNATURE_PREDICATE = "https://sigstore.dev/cosign/sign/v1"


class _Signature(msgspec.Struct, frozen=True):
    sig: bytes


class _Envelope(msgspec.Struct, frozen=True, rename="camel"):
    payload: bytes
    payload_type: str
    signatures: tuple[_Signature, ...]

    def signed_bytes(self) -> bytes:
        """Return the signed bytes: DSSE's pre-authentication encoding."""
        kind = self.payload_type.encode()
        return b"DSSEv1 %d %b %d %b" % (len(kind), kind, len(self.payload), self.payload)


class _Bundle(msgspec.Struct, frozen=True, rename="camel"):
    dsse_envelope: _Envelope


class _Subject(msgspec.Struct, frozen=True):
    digest: Mapping[str, str]


class _Statement(msgspec.Struct, frozen=True, rename="camel"):
    subject: tuple[_Subject]
    predicate_type: str


def verify_bundle(content: bytes, is_trusted: Callable[[bytes, bytes], bool]) -> Claim:
    """Verify a bundle and return its claim. `is_trusted` gets a signature and the signed bytes.

    Raises:
        InvalidArgument: the bundle is corrupt, signed by another key, or not an image
            signature.
    """
    try:
        envelope = msgspec.json.decode(content, type=_Bundle).dsse_envelope
        signed = envelope.signed_bytes()
        if not any(is_trusted(signature.sig, signed) for signature in envelope.signatures):
            raise InvalidArgument(BY_OTHER_KEY)
        statement = msgspec.json.decode(envelope.payload, type=_Statement)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"a signature's bundle is invalid: {error}") from error
    # A signed attestation, such as a vulnerability report, does not authorize running the
    # image.
    if (envelope.payload_type, statement.predicate_type) != (_STATEMENT, SIGNATURE_PREDICATE):
        raise InvalidArgument(f"an attestation ({statement.predicate_type}) is not a signature")
    return Claim(digest=f"sha256:{statement.subject[0].digest.get('sha256', '')}", name=None)
