"""Converts error responses of registries to Shoal's errors, with Docker's messages.

Pure. Pull, push and login each have a function, because Docker's messages differ.
"""

from http import HTTPStatus
from typing import Any

import msgspec

from shoal.model.errors import (
    ClusterError,
    ErrorCode,
    Internal,
    NotFound,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
)
from shoal.model.formats.image_reference import DEFAULT_DOMAIN, Reference

_UNAUTHORIZED, _FORBIDDEN, _NOT_FOUND, _RATE_LIMIT, _SERVER_ERROR = 401, 403, 404, 429, 500
_TIMEOUT, _NOT_IMPLEMENTED = 408, 501
_MAX_TEXT_LENGTH = 500
_DENIED = "denied: requested access to the resource is denied"
_USUAL_TEXTS = ("unauthorized: authentication required", "unauthorized: unauthorized")
_WRONG_LOGIN = "incorrect username or password"
_REASON_FIELDS = ("details", "error", "error_description", "message", "detail")
"""JSON fields in which token services, which have their own formats, give an error's reason."""


class RegistryError(Exception):
    """An error response. The functions below convert it to a `ClusterError`.

    Attributes:
        code: the distribution API's error code, e.g. `MANIFEST_UNKNOWN`; may be empty.
        text: code and message as Docker writes them.
        retry_after: seconds that the registry asks to wait.
        is_login_wrong: the registry did not accept user name or password.
        is_from_token_service: the error came from the registry's token service.
        helper_failure: why the host's credential helper, which was tried next, failed too.
    """

    def __init__(
        self,
        status: int,
        body: bytes = b"",
        *,
        retry_after: float | None = None,
        is_login_wrong: bool = False,
        is_from_token_service: bool = False,
    ) -> None:
        self.status = status
        self.code, self.text = _reason(status, body)
        self.is_from_token_service = is_from_token_service
        self._token_reason = _token_reason(body) if is_from_token_service else ""
        if is_from_token_service and not self.code:
            reason = f": {self._token_reason}" if self._token_reason else ""
            self.text = f"token service returned {status}{reason}"
        self.retry_after = retry_after
        self.is_login_wrong = is_login_wrong
        self.helper_failure = ""
        super().__init__(self.text)

    @property
    def denies_access(self) -> bool:
        """Whether another login may succeed. OAuth responds to an expired token with 400."""
        is_bad_grant = self.is_from_token_service and self.status == HTTPStatus.BAD_REQUEST
        return self.status in (_UNAUTHORIZED, _FORBIDDEN) or is_bad_grant

    @property
    def is_temporary(self) -> bool:
        """Whether the same request may succeed later."""
        is_server_error = self.status >= _SERVER_ERROR and self.status != _NOT_IMPLEMENTED
        return is_server_error or self.status == _TIMEOUT

    @property
    def has_own_reason(self) -> bool:
        """Whether the error is more specific than "login required", e.g. an expired token."""
        if self.code:
            return self.text not in _USUAL_TEXTS
        is_usual = self._token_reason.lower() in ("", "unauthorized", _WRONG_LOGIN)
        return self.status == _FORBIDDEN or not is_usual


def pull_error(reference: Reference, error: RegistryError, helper: str = "") -> ClusterError:
    """Return the error for a pull. `helper`: the program that gave the credentials, if any."""
    if error.is_login_wrong:
        return _wrong_login(reference, helper, error)
    if error.status == _RATE_LIMIT:
        return rate_limited(reference.domain, error, _pull_limit_advice(reference.domain))
    if error.status in (_UNAUTHORIZED, _FORBIDDEN) or error.code == "NAME_UNKNOWN":
        reason = error.text if error.has_own_reason else _DENIED
        return NotFound(
            f"pull access denied for {reference.familiar_name}, repository does not exist or "
            f"may require 'docker login': {reason}{_helper_failure(error)}"
        )
    if error.code == "BLOB_UNKNOWN":
        return NotFound(f"{reference.familiar} is incomplete at its registry: {error.text}")
    if error.status == _NOT_FOUND and (error.code or not error.is_from_token_service):
        reason = error.text if error.code else "manifest unknown: manifest unknown"
        return NotFound(f"manifest for {reference.familiar} not found: {reason}")
    if error.is_temporary:
        return unreachable(reference.domain, error.text)
    return Internal(
        f"{reference.familiar} could not be pulled: {error.text}{_helper_failure(error)}"
    )


def lookup_error(
    reference: Reference, error: RegistryError, *, has_login: bool
) -> ClusterError:
    """Return the error for a lookup of a tag or, if `reference` has none, of all tags."""
    registry, name = f"registry {reference.domain}", reference.path
    if error.status == _RATE_LIMIT:
        return rate_limited(reference.domain, error)
    if error.is_temporary:
        return unreachable(reference.domain, error.text)
    if error.denies_access:
        login = "with the cluster's login" if has_login else "without a login"
        return NotFound(
            f"{registry} denies access to {name} {login}: run `{_login(reference.domain)}` and"
            " deploy the app again, or for an app from git, run"
            f" `shoal git login`{_helper_failure(error)}"
        )
    if error.status == _NOT_FOUND and reference.tag and not error.is_from_token_service:
        return NotFound(f"{registry} has no tag {reference.tag} of {name}")
    return NotFound(f"{registry} refuses the lookup of {name}: {error.text}")


def push_error(
    reference: Reference, error: RegistryError, helper: str = "", *, has_credentials: bool
) -> ClusterError:
    """Return the error for a push. `has_credentials`: the client sent credentials."""
    if error.is_login_wrong:
        return _wrong_login(reference, "" if has_credentials else helper, error)
    if error.status == _RATE_LIMIT:
        return rate_limited(reference.domain, error)
    if error.status == _UNAUTHORIZED and not has_credentials:
        return Unauthenticated(
            "no basic auth credentials: unauthorized: authentication required"
            f" (docker login {reference.domain} comes first){_own_reason(error)}"
        )
    if error.is_temporary:
        return unreachable(reference.domain, error.text)
    if error.code:
        return Unauthenticated(error.text)
    return Internal(f"{reference.familiar} could not be pushed: {error.text}")


def _wrong_login(reference: Reference, helper: str, error: RegistryError) -> Unauthenticated:
    what = _WRONG_LOGIN
    if helper:
        what = f"registry {reference.domain} refuses the credentials of {helper}"
    return Unauthenticated(f"unauthorized: {what}{_own_reason(error)}{_helper_failure(error)}")


def _helper_failure(error: RegistryError) -> str:
    reason = error.helper_failure
    return f"; the host's credential helper failed too: {reason}" if reason else ""


def _own_reason(error: RegistryError) -> str:
    return f" ({error.text})" if error.has_own_reason else ""


def login_error(domain: str, error: RegistryError) -> ClusterError:
    """Return the error for a login."""
    if error.status in (_UNAUTHORIZED, _FORBIDDEN):
        status = f"{error.status} {HTTPStatus(error.status).phrase}"
        return Unauthenticated(
            "unauthorized: incorrect username or password: login attempt to"
            f" https://{domain}/v2/ failed with status: {status}{_own_reason(error)}"
        )
    if error.status == _RATE_LIMIT:
        return rate_limited(domain, error)
    return Internal(f"login attempt to https://{domain}/v2/ failed: {error.text}")


def _pull_limit_advice(domain: str) -> str:
    login, mirror = f"docker login {domain}", ""
    if domain == DEFAULT_DOMAIN:
        login, mirror = "docker login", ", or have an admin set registry_mirrors in host.toml"
    return (
        f". Pulls without a login share the limit of their IP address: run `{login}` and repeat"
        f" your command. Without docker, run `{_login(domain)}`, or for an app from git,"
        f" `shoal git login`. If you are logged in, try again later{mirror}"
    )


def _login(domain: str) -> str:
    return f"shoal registry login {domain} --username USER"


def rate_limited(domain: str, error: RegistryError, advice: str = "") -> ResourceExhausted:
    """Return the error for a rate limit."""
    when = ""
    if error.retry_after is not None:
        when = f" (retry in {error.retry_after:.0f} s)"
    message = f"registry {domain} limits requests{when}: {error.text}{advice}"
    return ResourceExhausted(message).with_code(ErrorCode.UNREACHABLE)


def unreachable(domain: str, reason: str) -> Unavailable:
    """Return the error for a registry that does not answer."""
    message = f"registry {domain} cannot be reached: {reason}"
    return Unavailable(message).with_code(ErrorCode.UNREACHABLE)


def _reason(status: int, body: bytes) -> tuple[str, str]:
    """Return the code and text of a body's first error; for other bodies, an excerpt."""
    try:
        document: Any = msgspec.json.decode(body)
        first = document["errors"][0]
        code, message = str(first["code"]), str(first.get("message") or "")
    except msgspec.DecodeError, UnicodeDecodeError, LookupError, TypeError, AttributeError:
        text = _one_line(body.decode(errors="replace"))
        return "", f"unexpected status {status}" + (f": {text}" if text else "")
    words = code.lower().replace("_", " ")
    return code.upper(), _one_line(f"{words}: {message.strip() or words}")


def _token_reason(body: bytes) -> str:
    """Return the reason from a token service's error; for non-JSON bodies, an excerpt."""
    text = body.decode(errors="replace")
    try:
        document = msgspec.json.decode(text, type=dict[str, Any])
    except msgspec.MsgspecError:
        return _one_line(text)
    reasons = [each for name in _REASON_FIELDS if isinstance(each := document.get(name), str)]
    return _one_line(": ".join(filter(None, reasons)) or (text if document else ""))


def _one_line(text: str) -> str:
    return " ".join(text.split())[:_MAX_TEXT_LENGTH]
