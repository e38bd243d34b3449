"""The claims of an OpenID Connect provider, and the role that they give."""

import pytest

from manager.access.oidc_claims import Claims, role_of, with_user_info
from shoal.model.access.api import OidcSettings, Role
from shoal.model.errors import PermissionDenied

MAIL = {"sub": "7", "email": "alice@example.com"}
VERIFIED = {"sub": "7", "email_verified": True}


def test_email_verified_does_not_apply_to_a_different_email() -> None:
    other = VERIFIED | {"email": "other@example.com", "groups": ["staff"]}
    assert with_user_info(MAIL, other) == MAIL | {"groups": ["staff"]}
    assert with_user_info(VERIFIED, MAIL) == MAIL


def test_user_info_can_verify_the_same_email() -> None:
    for claims in ({"sub": "7"}, MAIL, MAIL | {"email": "Alice@example.com"}):
        assert with_user_info(claims, MAIL | VERIFIED) == MAIL | VERIFIED | claims
    assert with_user_info(MAIL | VERIFIED, {"sub": "7"}) == MAIL | VERIFIED


def test_user_info_of_another_subject_is_ignored() -> None:
    assert with_user_info(MAIL, {"sub": "8", "groups": ["staff"]}) == MAIL


BY_EMAIL = OidcSettings(admins=("Alice@example.com",))


@pytest.mark.parametrize("value", [True, "true", "True", "1", 1])
def test_entra_xms_edov_claim_verifies_email(value: object) -> None:
    assert role_of(BY_EMAIL, MAIL | {"xms_edov": value}) is Role.ADMIN


def test_xms_edov_does_not_verify_email_from_user_info() -> None:
    assert with_user_info({"sub": "7", "xms_edov": True}, MAIL) == MAIL


@pytest.mark.parametrize(
    ("claims", "cause"),
    [
        (MAIL, "neither `email_verified` nor.*`xms_edov`.*--trust-email"),
        (MAIL | {"xms_edov": "0"}, "`xms_edov: false`"),
        (MAIL | {"email_verified": False, "xms_edov": True}, "`email_verified: false`"),
        (VERIFIED, "no `email` claim"),
        ({"sub": "7", "_claim_names": {"groups": "src1"}}, "left out the groups"),
    ],
)
def test_refusal_names_the_cause(claims: Claims, cause: str) -> None:
    with pytest.raises(PermissionDenied, match=cause):
        role_of(BY_EMAIL, claims)
