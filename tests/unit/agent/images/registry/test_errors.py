"""Registry errors, translated to the Docker Engine's messages."""

import json

import pytest

from agent.images.registry.errors import RegistryError, login_error, pull_error, push_error
from shoal.model.errors import (
    Internal,
    NotFound,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
)
from shoal.model.formats.image_reference import parse_reference

_X = parse_reference("r.example/x:1")


def refused(
    status: int, code: str = "", message: str = "", *, wrong: bool = False
) -> RegistryError:
    body = json.dumps({"errors": [{"code": code, "message": message}]}) if code else "odd"
    return RegistryError(status, body.encode(), is_login_wrong=wrong)


@pytest.mark.parametrize(
    ("cause", "kind", "part"),
    [
        (refused(404, "MANIFEST_UNKNOWN"), NotFound, "manifest for r.example/x:1 not found"),
        (refused(404, "BLOB_UNKNOWN"), NotFound, "incomplete at its registry: blob unknown"),
        (refused(404, "NAME_UNKNOWN"), NotFound, "pull access denied for r.example/x"),
        (refused(403, "DENIED", "no"), NotFound, "pull access denied for r.example/x"),
        (refused(403, "DENIED", "token has expired"), NotFound, "denied: token has expired"),
        (refused(403), NotFound, "'docker login': unexpected status 403: odd"),
        (refused(404, "MANIFEST_UNKNOWN", "tag has expired"), NotFound, "tag has expired"),
        (refused(401, "UNAUTHORIZED", "use a token", wrong=True), Unauthenticated, "a token"),
        (refused(401, "UNAUTHORIZED"), NotFound, "may require 'docker login'"),
        (refused(401, "UNAUTHORIZED", wrong=True), Unauthenticated, "incorrect username"),
        (refused(429, "TOOMANYREQUESTS", "enough"), ResourceExhausted, "toomanyrequests: enou"),
        (refused(502), Unavailable, "unexpected status 502: odd"),
        (refused(400), Internal, "could not be pulled: unexpected status 400: odd"),
    ],
)
def test_pull_error_matches_dockers_type_and_message(
    cause: RegistryError, kind: type[Exception], part: str
) -> None:
    error = pull_error(_X, cause)
    assert type(error) is kind
    assert part in str(error)


@pytest.mark.parametrize(
    ("cause", "has_credentials", "part"),
    [
        (refused(401, "UNAUTHORIZED"), False, "no basic auth credentials: unauthorized"),
        (refused(401, "UNAUTHORIZED", "who?"), True, "unauthorized: who?"),
        (refused(403, "DENIED", "not yours"), False, "denied: not yours"),
        (refused(429), True, "limits requests"),
        (refused(500), True, "cannot be reached"),
        (refused(400), True, "r.example/x:1 could not be pushed"),
    ],
)
def test_push_error_matches_dockers_message(
    cause: RegistryError, has_credentials: bool, part: str
) -> None:
    assert part in str(push_error(_X, cause, has_credentials=has_credentials))


def test_login_error_includes_status_and_reason() -> None:
    wrong = login_error("r.example", refused(401, "UNAUTHORIZED"))
    assert type(wrong) is Unauthenticated
    assert "https://r.example/v2/ failed with status: 401 Unauthorized" in str(wrong)
    barred = login_error("r.example", refused(403, "DENIED", "not from\nhere"))
    assert str(barred).endswith("403 Forbidden (denied: not from here)")
    assert "odd" in str(login_error("r.example", refused(404)))


@pytest.mark.parametrize("body", [b"", b"[]", b'{"errors":[]}', b'{"errors":null}', b"\xff<p>"])
def test_malformed_error_body_reports_unexpected_status(body: bytes) -> None:
    assert RegistryError(418, body).text.startswith("unexpected status 418")


@pytest.mark.parametrize("status", [400, 401, 403, 404])
@pytest.mark.parametrize("wrong", [False, True])
@pytest.mark.parametrize(
    "body",
    [
        b'{"details": "the token has expired"}',
        b'{"error": "invalid_grant", "error_description": "the token has expired"}',
        b'{"message": "the token has expired", "http_status": 401}',
        b"the token\nhas expired\n",
    ],
)
def test_token_service_reason_is_shown(status: int, wrong: bool, body: bytes) -> None:
    cause = RegistryError(status, body, is_login_wrong=wrong, is_from_token_service=True)
    for error in (
        pull_error(_X, cause),
        push_error(_X, cause, has_credentials=False),
        push_error(_X, cause, has_credentials=True),
        login_error("r.example", cause),
    ):
        assert "the token has expired" in str(error)


def test_pull_limit_of_docker_hub_names_login_and_mirror() -> None:
    message = str(pull_error(parse_reference("traefik:v3"), refused(429, "TOOMANYREQUESTS")))
    assert "run `docker login` and" in message
    assert "registry_mirrors" in message
