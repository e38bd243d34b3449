"""An ACME (RFC 8555) client. `ordering` sequences the requests and stores their state.

certbot's `acme` library is not used: it blocks a thread that cannot be cancelled when
leadership is lost, and its errors drop `Retry-After`. Its JOSE library signs the requests.
"""

import hashlib
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Annotated

import aiohttp
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from josepy.json_util import encode_b64jose
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from msgspec import Struct
from yarl import URL

from shoal import __version__
from shoal.common.clock import Clock
from shoal.common.outbound.http_client import (
    failure_reason,
    http_session,
    read_small_body,
    send_request,
)
from shoal.common.pki.certificates import load_chain, load_key
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ingress.certificates import MAX_PEM_BYTES
from shoal.model.objects import EPOCH

_TIMEOUT = aiohttp.ClientTimeout(total=30)
_NONCE_TRIES = 10
# Let's Encrypt's longest limit is a week; a later time is treated as a mistake.
_LONGEST_RETRY_AFTER = timedelta(days=7)


class Problem(Struct, frozen=True):
    """An ACME problem document."""

    type: str = ""
    detail: str = ""

    @property
    def kind(self) -> str:
        return self.type.rpartition(":")[2]


class Challenge(Struct, frozen=True):
    """An ACME challenge: one way to prove control of a domain."""

    type: str
    url: str
    status: str
    token: str = ""
    error: Problem | None = None


class Authorization(Struct, frozen=True):
    """An ACME authorization: the validation status of one domain."""

    status: str
    challenges: tuple[Challenge, ...] = ()

    @property
    def error(self) -> Problem | None:
        return next(
            (challenge.error for challenge in self.challenges if challenge.error is not None),
            None,
        )


class Order(Struct, frozen=True):
    """A request for a certificate, with the URLs of its steps."""

    status: str
    finalize: str
    authorizations: tuple[str, ...] = ()
    certificate: str = ""
    error: Problem | None = None


class _Directory(Struct, frozen=True, rename="camel"):
    new_nonce: str
    new_account: str
    new_order: str
    renewal_info: str = ""


class Window(Struct, frozen=True):
    """The renewal window that the authority suggests."""

    start: Annotated[datetime, msgspec.Meta(tz=True)]
    end: Annotated[datetime, msgspec.Meta(tz=True)]


class _RenewalInfo(Struct, frozen=True, rename="camel"):
    suggested_window: Window


class _Response(Struct, frozen=True):
    url: str
    body: bytes
    location: str

    def parsed[T](self, model: type[T]) -> T:
        try:
            return msgspec.json.decode(self.body, type=model)
        except ValueError as error:
            raise Unavailable(f"{self.url} is not an ACME server: {error}") from error

    def created(self) -> str:
        if not self.location:
            raise Unavailable(f"{self.url} is not an ACME server: no Location")
        return self.location


class Refused(Exception):
    """A permanent rejection by the authority; the order has failed."""

    def __init__(self, problem: Problem) -> None:
        kind = f" ({problem.kind})" if problem.kind else ""
        super().__init__(f"the authority refused: {problem.detail}{kind}")
        self.kind = problem.kind
        self.detail = problem.detail


class Busy(Unavailable):
    """A temporary rejection. `until` is the retry time, in the past if none was given."""

    def __init__(self, detail: str, until: datetime) -> None:
        super().__init__(f"the CA is unavailable: {detail}")
        self.until = until


class AcmeClient:
    """Calls one authority with one account key.

    Methods raise `Refused`, or `Unavailable` if a retry may succeed.

    Attributes:
        account_url: set by the caller, or by `register`.
        retry_after: the last response's `Retry-After`; long past if it had none.
    """

    def __init__(
        self, session: aiohttp.ClientSession, directory: str, key_pem: bytes, clock: Clock
    ) -> None:
        self._session = session
        self._directory_url = directory
        self._directory: _Directory | None = None
        self._key = JWKEC(key=load_key(key_pem))
        self._clock = clock
        self._nonce = ""
        self.account_url = ""
        self.retry_after = EPOCH

    async def directory(self) -> _Directory:
        if self._directory is None:
            response = await self._send("GET", self._directory_url)
            self._directory = response.parsed(_Directory)
        return self._directory

    async def register(self, email: str) -> None:
        """Register the ACME account, or update its email if already registered."""
        contact = {"contact": [f"mailto:{email}"] if email else []}
        if self.account_url:
            await self._post(self.account_url, contact)
            return
        url = (await self.directory()).new_account
        response = await self._post(url, {**contact, "termsOfServiceAgreed": True})
        self.account_url = response.created()

    async def place_order(self, name: str, replaced_chain: str = "") -> str:
        """Order a certificate, and return the order's URL.

        Authorities exempt an order from rate limits if it names the certificate it replaces.
        """
        payload = {"identifiers": [{"type": "dns", "value": name}]}
        directory = await self.directory()
        if directory.renewal_info and replaced_chain and (old := ari_id(replaced_chain)):
            try:
                replacing = {**payload, "replaces": old}
                return (await self._post(directory.new_order, replacing)).created()
            except (Refused, Unavailable) as error:
                # An earlier order has replaced it, or it belongs to another account. Pebble
                # responds with status 500 if it does not find the certificate.
                if isinstance(error, Busy) and error.until > self._clock.now():
                    raise
        return (await self._post(directory.new_order, payload)).created()

    async def renewal_window(self, chain: str) -> Window | None:
        """Return when to renew a certificate; None if the authority does not offer this."""
        base = (await self.directory()).renewal_info
        if not base or not (identifier := ari_id(chain)):
            return None
        response = await self._send("GET", f"{base.rstrip('/')}/{identifier}")
        window = response.parsed(_RenewalInfo).suggested_window
        if window.end < window.start:
            raise Refused(Problem(detail="its renewal window ends before it starts"))
        return window

    async def read[T](self, url: str, model: type[T]) -> T:
        return (await self._post(url, None)).parsed(model)

    async def accept(self, challenge: Challenge) -> None:
        """Ask the authority to validate the challenge now."""
        await self._post(challenge.url, {})

    async def finalize(self, order: Order, name: str, key_pem: bytes) -> None:
        request = (
            x509.CertificateSigningRequestBuilder()
            .subject_name(x509.Name([]))
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=True)
            .sign(load_key(key_pem), hashes.SHA256())
        )
        encoded = encode_b64jose(request.public_bytes(serialization.Encoding.DER))
        await self._post(order.finalize, {"csr": encoded})

    async def download(self, order: Order) -> bytes:
        return (await self._post(order.certificate, None)).body

    def http_response(self, challenge: Challenge) -> str:
        return f"{challenge.token}.{encode_b64jose(self._key.thumbprint())}"

    def dns_response(self, challenge: Challenge) -> str:
        digest = hashlib.sha256(self.http_response(challenge).encode()).digest()
        return encode_b64jose(digest)

    async def _post(self, url: str, payload: Mapping[str, object] | None) -> _Response:
        """Send a signed request; without a payload it is a POST-as-GET."""
        for _ in range(_NONCE_TRIES):
            if not self._nonce:
                await self._send("HEAD", (await self.directory()).new_nonce)
            try:
                return await self._send("POST", url, self._signed(url, payload))
            except Refused as error:
                if error.kind != "badNonce":
                    raise
        raise Unavailable(f"{url} rejected {_NONCE_TRIES} of its own nonces in a row")

    def _signed(self, url: str, payload: Mapping[str, object] | None) -> bytes:
        header: dict[str, object] = {"alg": "ES256", "nonce": self._nonce, "url": url}
        if self.account_url:
            header["kid"] = self.account_url
        else:
            header["jwk"] = self._key.public_key().to_partial_json()
        protected = encode_b64jose(msgspec.json.encode(header))
        body = "" if payload is None else encode_b64jose(msgspec.json.encode(payload))
        signed = ES256.sign(self._key.key, f"{protected}.{body}".encode())
        return msgspec.json.encode(
            {
                "protected": protected,
                "payload": body,
                "signature": encode_b64jose(signed),
            }
        )

    async def _send(self, method: str, url: str, body: bytes | None = None) -> _Response:
        self._nonce, self.retry_after = "", EPOCH
        headers = {"Content-Type": "application/jose+json"} if body else {}
        try:
            answer = await send_request(self._session, method, URL(url), headers, data=body)
            async with answer:
                content = await read_small_body(answer, MAX_PEM_BYTES)
        except (aiohttp.ClientError, OSError, ValueError, ClusterError) as error:
            raise Unavailable(f"cannot reach {url}: {failure_reason(error)}") from error
        self._nonce = answer.headers.get("Replay-Nonce", "")
        asked = answer.headers.get("Retry-After", "")
        self.retry_after = parse_retry_after(asked, self._clock.now())
        if answer.ok:
            return _Response(url, content, answer.headers.get("Location", ""))
        problem = _problem(content) or Problem(detail=f"status {answer.status} from {url}")
        if answer.status >= 500 or answer.status == 429 or problem.kind == "rateLimited":
            raise Busy(problem.detail, self.retry_after)
        raise Refused(problem)


@asynccontextmanager
async def acme_client(
    directory: str, extra_roots: str, key_pem: bytes, clock: Clock
) -> AsyncIterator[AcmeClient]:
    """Open a client that trusts the system's CAs and those in the PEM `extra_roots`."""
    headers = {"User-Agent": f"shoal/{__version__}"}
    async with http_session(_TIMEOUT, headers, extra_roots=extra_roots) as session:
        yield AcmeClient(session, directory, key_pem, clock)


def ari_id(chain: str) -> str:
    """Return a certificate's identifier of RFC 9773; "" if it lacks its issuer's key id."""
    leaf = load_chain(chain.encode())[0]
    try:
        extension = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier)
    except x509.ExtensionNotFound:
        return ""
    key, serial = extension.value.key_identifier, leaf.serial_number
    encoded = serial.to_bytes(serial.bit_length() // 8 + 1, signed=True)  # as in DER
    return f"{encode_b64jose(key)}.{encode_b64jose(encoded)}" if key else ""


def parse_retry_after(header: str, now: datetime) -> datetime:
    """Parse `Retry-After`, in seconds or as a date; return `EPOCH` if invalid."""
    try:
        if header.strip().isdecimal():
            return now + timedelta(
                seconds=min(int(header), _LONGEST_RETRY_AFTER.total_seconds())
            )
        moment = parsedate_to_datetime(header)
    except ValueError:
        return EPOCH
    return min(moment.replace(tzinfo=moment.tzinfo or UTC), now + _LONGEST_RETRY_AFTER)


def _problem(content: bytes) -> Problem | None:
    try:
        problem = msgspec.json.decode(content, type=Problem)
    except ValueError:
        return None
    return problem if problem.type else None
