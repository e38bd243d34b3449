"""Which keys verify cosign signatures, and what a signature must claim."""

import base64
import json
from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, x25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from agent.images.trust.cosign import CosignVerifier
from agent.images.trust.policy import SigstoreSigned
from agent.images.trust.signatures import COSIGN, Claim, Signature
from shoal.model.errors import InvalidArgument, Unimplemented

DIGEST = "sha256:" + "0" * 64
TYPE = "cosign container image signature"

Private = ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | rsa.RSAPrivateKey


def payload(kind: str = TYPE) -> bytes:
    image = {"docker-manifest-digest": DIGEST}
    identity = {"docker-reference": "r.example/x"}
    critical = {"type": kind, "image": image, "identity": identity}
    return json.dumps({"critical": critical, "optional": {"by": "me"}}).encode()


def pem(key: Private | x25519.X25519PrivateKey) -> bytes:
    return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def sign(key: Private, text: bytes) -> Signature:
    signature = base64.b64encode(raw_signature(key, text)).decode()
    return Signature(media_type=COSIGN, payload=text, signature=signature)


def raw_signature(key: Private, text: bytes) -> bytes:
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return key.sign(text, ec.ECDSA(hashes.SHA256()))
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(text, padding.PKCS1v15(), hashes.SHA256())
    return key.sign(text)


@pytest.mark.parametrize(
    "new_key",
    [
        lambda: ec.generate_private_key(ec.SECP256R1()),
        lambda: ec.generate_private_key(ec.SECP384R1()),
        ed25519.Ed25519PrivateKey.generate,
        lambda: rsa.generate_private_key(65537, 2048),
    ],
)
def test_ecdsa_ed25519_and_rsa_keys_verify_signatures(new_key: Callable[[], Private]) -> None:
    key, other = new_key(), ed25519.Ed25519PrivateKey.generate()
    verifier = CosignVerifier(SigstoreSigned(key_datas=(pem(other), pem(key))))
    assert verifier.verify(sign(key, payload())) == Claim(digest=DIGEST, name="r.example/x")
    with pytest.raises(InvalidArgument, match="matches none of the policy's keys"):
        CosignVerifier(SigstoreSigned(key_data=pem(other))).verify(sign(key, payload()))


def test_signature_of_wrong_type_or_format_is_rejected() -> None:
    key = ed25519.Ed25519PrivateKey.generate()
    verifier = CosignVerifier(SigstoreSigned(key_data=pem(key)))
    with pytest.raises(InvalidArgument, match="is a 'atomic container signature'"):
        verifier.verify(sign(key, payload("atomic container signature")))
    with pytest.raises(InvalidArgument, match="payload is invalid"):
        verifier.verify(sign(key, b"{}"))
    with pytest.raises(InvalidArgument, match="is not base64"):
        verifier.verify(Signature(media_type=COSIGN, payload=payload(), signature="?"))


@pytest.mark.parametrize(
    ("requirement", "sentence"),
    [
        (SigstoreSigned(fulcio={}), r"fulcio \(keyless signatures\) is not supported"),
        (SigstoreSigned(pki={}), "pki is not supported"),
        (SigstoreSigned(key_path="k", rekor_public_key_data=b""), "rekorPublicKey is not supp"),
    ],
)
def test_unsupported_sigstore_option_is_named(
    requirement: SigstoreSigned, sentence: str
) -> None:
    with pytest.raises(Unimplemented, match=sentence):
        CosignVerifier(requirement)


def test_unsupported_key_type_is_rejected() -> None:
    key = x25519.X25519PrivateKey.generate()
    with pytest.raises(InvalidArgument, match="key 1 of the policy must be a key for ECDSA"):
        CosignVerifier(SigstoreSigned(key_data=pem(key)))
