"""What the provider's user info adds to an ID token."""

from manager.access.oidc import with_user_info

MAIL = {"sub": "7", "email": "alice@example.com"}
VERIFIED = {"sub": "7", "email_verified": True}


def test_a_verified_address_vouches_for_no_other() -> None:
    other = VERIFIED | {"email": "other@example.com", "groups": ["staff"]}
    assert with_user_info(MAIL, other) == MAIL | {"groups": ["staff"]}
    assert with_user_info(VERIFIED, MAIL) == MAIL


def test_the_user_info_verifies_its_own_address() -> None:
    for claims in ({"sub": "7"}, MAIL, MAIL | {"email": "Alice@example.com"}):
        assert with_user_info(claims, MAIL | VERIFIED) == MAIL | VERIFIED | claims
    assert with_user_info(MAIL | VERIFIED, {"sub": "7"}) == MAIL | VERIFIED


def test_that_of_another_user_adds_nothing() -> None:
    assert with_user_info(MAIL, {"sub": "8", "groups": ["staff"]}) == MAIL
