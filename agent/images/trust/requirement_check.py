"""Decides whether an image meets a rule's requirements. Blocking: it reads keys."""

from typing import assert_never

from agent.images.trust.cosign import CosignVerifier
from agent.images.trust.identity import Identity, MatchRepository, is_signed_for
from agent.images.trust.openpgp import OpenPgpVerifier
from agent.images.trust.policy import (
    AcceptAnything,
    Reject,
    Requirement,
    Rule,
    SignedBaseLayer,
    SignedBy,
    SigstoreSigned,
)
from agent.images.trust.signatures import BUNDLE, COSIGN, OPENPGP, Claim, Evidence
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.image_reference import Reference

_MATCH_REPOSITORY = '"signedIdentity": {"type": "matchRepository"}'


def needs_signatures(rule: Rule) -> bool:
    """Whether the rule has a signature requirement."""
    return any(isinstance(item, SignedBy | SigstoreSigned) for item in rule.requirements)


def find_objection(rule: Rule, image: Reference | None, evidence: Evidence) -> str:
    """Return why an image does not meet a requirement, or "" if it meets all.

    `image` is the name the image was requested by; None if it has no name.
    """
    objections = (_objection(item, image, evidence) for item in rule.requirements)
    return next(filter(None, objections), "")


def _objection(requirement: Requirement, image: Reference | None, evidence: Evidence) -> str:
    match requirement:
        case AcceptAnything():
            return ""
        case Reject():
            return "it rejects all images"
        case SignedBaseLayer():
            return "signedBaseLayer is not supported"
        case SignedBy() | SigstoreSigned():
            return _signature_objection(requirement, image, evidence)
        case _:
            assert_never(requirement)


def _verifier(
    requirement: SignedBy | SigstoreSigned,
) -> tuple[OpenPgpVerifier | CosignVerifier, tuple[str, ...]]:
    """Return the requirement's verifier and its signature media types."""
    if isinstance(requirement, SignedBy):
        return OpenPgpVerifier(requirement), (OPENPGP,)
    return CosignVerifier(requirement), (COSIGN, BUNDLE)


def _claim_objection(
    identity: Identity, claim: Claim, image: Reference, evidence: Evidence
) -> str:
    if claim.digest not in evidence.digests:
        return f"a signature is for another image, {claim.digest}"
    if claim.name is None:
        if isinstance(identity, MatchRepository):
            return ""
        return f"a signature by cosign 3 has no name, and counts only with {_MATCH_REPOSITORY}"
    if is_signed_for(identity, image, claim.name):
        return ""
    hint = ""
    if image.name == claim.name:
        hint = (
            ": one for a whole repository, as cosign makes them, counts with"
            f" {_MATCH_REPOSITORY}"
        )
    return f"a signature is for the name {claim.name}{hint}"


def _signature_objection(
    requirement: SignedBy | SigstoreSigned, image: Reference | None, evidence: Evidence
) -> str:
    try:
        verifier, media_types = _verifier(requirement)
    except (InvalidArgument, Unimplemented) as error:
        return str(error)
    signatures = [item for item in evidence.signatures if item.media_type in media_types]
    if not signatures:
        signer = "GPG" if isinstance(requirement, SignedBy) else "cosign"
        return f"it needs a signature by {signer}, and the image has none"
    if image is None:
        return "it needs a signature, and signatures are for names: the image has none"
    objections = []
    for signature in signatures:
        try:
            claim = verifier.verify(signature)
        except (InvalidArgument, Unimplemented) as error:
            objections.append(str(error))
            continue
        objection = _claim_objection(requirement.signed_identity, claim, image, evidence)
        if not objection:
            return ""
        objections.append(objection)
    return ", ".join(dict.fromkeys(objections))
