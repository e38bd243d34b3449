"""Credentials in every form in which clients send them."""

import base64
import json

import pytest

from shoal.model.errors import InvalidArgument
from shoal.model.formats.registry_auth import (
    RegistryAuth,
    auth_for,
    decode_auth,
    decode_auths,
    encode_auth,
    registry_of,
)

ME = RegistryAuth(username="me", password="päss?>")


def header(value: object) -> str:
    return base64.urlsafe_b64encode(json.dumps(value, ensure_ascii=False).encode()).decode()


@pytest.mark.parametrize(
    "sent",
    [
        {"username": "me", "password": "päss?>", "email": None, "serveraddress": None},
        {"Username": "me", "Password": "päss?>", "ServerAddress": "r.example"},
        {"USERNAME": "me", "password": "päss?>", "identitytoken": None, "unknown": 7},
    ],
)
def test_keys_are_case_insensitive_and_nulls_are_ignored(sent: object) -> None:
    assert decode_auth(header(sent)) == ME


def test_both_base64_alphabets_decode_with_or_without_padding() -> None:
    content = json.dumps({"username": "me", "password": "päss?>"}, ensure_ascii=False).encode()
    plain, safe = base64.b64encode(content).decode(), base64.urlsafe_b64encode(content).decode()
    assert "/" in plain or "+" in plain
    for text in (plain, safe, plain.rstrip("="), safe.rstrip("="), f" {safe} "):
        assert decode_auth(text) == ME


def test_identity_and_registry_tokens_are_decoded() -> None:
    assert decode_auth(header({"IdentityToken": "t"})) == RegistryAuth(identity_token="t")
    assert decode_auth(header({"registrytoken": "t"})) == RegistryAuth(registry_token="t")


@pytest.mark.parametrize("sent", [{}, None, {"username": "", "email": "a@b"}, {"auth": ""}])
def test_empty_credentials_decode_to_none(sent: object) -> None:
    assert decode_auth(header(sent)) is None
    assert decode_auth("") is None


@pytest.mark.parametrize("text", ["!!", "a", "e3t7", header([1]), header({"username": 7})])
def test_malformed_header_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="invalid X-Registry-Auth header"):
        decode_auth(text)


def test_credentials_are_found_by_registry_name_or_url() -> None:
    hub = RegistryAuth(username="hub")
    sent = {
        "https://index.docker.io/v1/": {"Username": "hub"},
        "https://r.example:5000/v2/": {"username": "me", "password": "päss?>", "email": None},
        "empty.example": {},
    }
    auths = decode_auths(header(sent))
    assert auth_for("docker.io", auths) == hub
    assert auth_for("r.example:5000", auths) == ME
    assert auth_for("r.example", auths) is None
    assert auth_for("empty.example", auths) is None
    assert registry_of("index.docker.io") == registry_of("") == "docker.io"


def test_encoded_auth_round_trips_in_the_old_format() -> None:
    assert decode_auth(encode_auth(ME)) == ME
    fields = json.loads(base64.urlsafe_b64decode(encode_auth(ME)))
    assert fields == {"username": "me", "password": "päss?>"}
    assert "päss" not in repr(ME)
