"""Creates join tokens, and finds the role that a token grants.

Tokens do not expire. Rotating one replaces it, and the old one is refused from then on. Their
format is in `shoal.common.cluster.join_token`; they are stored in `ClusterSecrets`.
"""

import hmac
from collections.abc import Callable

from cryptography import x509
from msgspec import Struct

from shoal.common.cluster.join_token import JoinToken, make_token
from shoal.common.pki.certificates import Role
from shoal.model.errors import Unauthenticated

NEEDS_TOKEN = "A valid join token is necessary to join this cluster"  # noqa: S105 - a sentence

RandomBytes = Callable[[int], bytes]
"""Returns that many random bytes, as `secrets.token_bytes` does."""


class TokenPair(Struct, frozen=True, kw_only=True):
    """The current worker and manager join tokens."""

    worker: JoinToken
    manager: JoinToken


def new_token(root: x509.Certificate, random_bytes: RandomBytes) -> JoinToken:
    return make_token(root, random_bytes(16))


def new_tokens(root: x509.Certificate, random_bytes: RandomBytes) -> TokenPair:
    """Create both tokens, for a new cluster or a new root."""
    return TokenPair(
        worker=new_token(root, random_bytes), manager=new_token(root, random_bytes)
    )


def role_of_token(text: str, tokens: TokenPair) -> Role:
    """Return a token's role or raise Unauthenticated; both comparisons run in constant time."""
    given = text.encode()
    is_worker = hmac.compare_digest(given, str(tokens.worker).encode())
    is_manager = hmac.compare_digest(given, str(tokens.manager).encode())
    if is_manager:
        return Role.MANAGER
    if is_worker:
        return Role.WORKER
    raise Unauthenticated(NEEDS_TOKEN)
