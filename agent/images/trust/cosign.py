"""Verifies signatures of sigstore's `cosign` with public keys."""

import base64
import binascii

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from agent.images.trust.bundle import verify_bundle
from agent.images.trust.key_files import read_keys
from agent.images.trust.policy import SigstoreSigned
from agent.images.trust.signatures import BUNDLE, BY_OTHER_KEY, Claim, Signature, read_claim
from shoal.model.errors import InvalidArgument, Unimplemented

PublicKey = ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey | rsa.RSAPublicKey

_PAYLOAD = "cosign container image signature"
_REKOR = ("path", "paths", "data", "datas")


class CosignVerifier:
    """Verifies cosign signatures for one policy requirement. Blocking: reads key files.

    Raises:
        Unimplemented: the requirement uses an unsupported option.
        InvalidArgument: a key cannot be used.
    """

    def __init__(self, requirement: SigstoreSigned) -> None:
        _check_supported(requirement)
        contents = read_keys(
            requirement.key_path,
            requirement.key_paths,
            requirement.key_data,
            requirement.key_datas,
        )
        if not contents:
            raise InvalidArgument("sigstoreSigned names no key")
        self._keys = [_load_key(name, content) for name, content in contents.items()]

    def verify(self, signature: Signature) -> Claim:
        """Return a signature's claim; raise InvalidArgument if none of the keys signed it."""
        if signature.media_type == BUNDLE:
            return verify_bundle(signature.payload, self._is_trusted)
        try:
            raw = base64.b64decode(signature.signature, validate=True)
        except binascii.Error as error:
            raise InvalidArgument(f"a signature is not base64: {error}") from error
        if not self._is_trusted(raw, signature.payload):
            raise InvalidArgument(BY_OTHER_KEY)
        return read_claim(signature.payload, _PAYLOAD)

    def _is_trusted(self, signature: bytes, payload: bytes) -> bool:
        return any(_is_by(key, signature, payload) for key in self._keys)


def _check_supported(requirement: SigstoreSigned) -> None:
    if requirement.fulcio is not None:
        raise Unimplemented(
            "sigstoreSigned with fulcio (keyless signatures) is not supported: sign with a key"
            " and name it in keyPath"
        )
    if requirement.pki is not None:
        raise Unimplemented(
            "sigstoreSigned with pki is not supported: name the public key in keyPath"
        )
    if any(getattr(requirement, f"rekor_public_key_{suffix}") is not None for suffix in _REKOR):
        raise Unimplemented(
            "sigstoreSigned with rekorPublicKey is not supported: remove it to verify with"
            " the key alone"
        )


def _load_key(name: str, content: bytes) -> PublicKey:
    try:
        key = load_pem_public_key(content)
    except (ValueError, UnsupportedAlgorithm) as error:
        raise InvalidArgument(
            f"{name} is not a PEM public key like cosign.pub: {error}"
        ) from error
    if isinstance(key, PublicKey):
        return key
    raise InvalidArgument(f"{name} must be a key for ECDSA, Ed25519 or RSA")


def _is_by(key: PublicKey, signature: bytes, payload: bytes) -> bool:
    try:
        match key:
            case ec.EllipticCurvePublicKey():
                key.verify(signature, payload, ec.ECDSA(hashes.SHA256()))
            case ed25519.Ed25519PublicKey():
                key.verify(signature, payload)
            case rsa.RSAPublicKey():
                key.verify(signature, payload, padding.PKCS1v15(), hashes.SHA256())
    except InvalidSignature:
        return False
    return True
