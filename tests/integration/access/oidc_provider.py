"""An OpenID Connect provider that logs everybody in, and checks what the client sends."""

import base64
import hashlib
import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm
from yarl import URL


class Provider(ThreadingHTTPServer):
    """Its client is `shoal` with the secret `hush`. `claims` go into the next ID token."""

    def __init__(self, address: str, tls: ssl.SSLContext | None) -> None:
        super().__init__((address, 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(
                self.socket, server_side=True, do_handshake_on_connect=False
            )
        self.url = f"{'https' if tls else 'http'}://{address}:{self.server_port}"
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.claims: dict[str, Any] = {}
        self.asked: dict[str, str] = {}
        self.documents: dict[str, Any] = {
            "/keys": {"keys": [ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)]},
            "/userinfo": {"sub": "7"},
            "/.well-known/openid-configuration": {
                "issuer": self.url,
                "jwks_uri": f"{self.url}/keys",
                **{
                    f"{n}_endpoint": f"{self.url}/{n}"
                    for n in ("authorization", "token", "userinfo")
                },
            },
        }


class _Handler(BaseHTTPRequestHandler):
    server: Provider

    def do_GET(self) -> None:
        if self.path in self.server.documents:
            self._answer(self.server.documents[self.path])
            return
        asked = self.server.asked = dict(URL(self.path).query)
        back = URL(asked["redirect_uri"]).with_query(code="a+b/c", state=asked["state"])
        self.send_response(302)
        self.send_header("Location", str(back))
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self) -> None:
        provider, asked = self.server, self.server.asked
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        digest = hashlib.sha256(form["code_verifier"].encode()).digest()
        assert base64.urlsafe_b64decode(asked["code_challenge"] + "=") == digest
        assert (form["code"], form["redirect_uri"]) == ("a+b/c", asked["redirect_uri"])
        assert base64.b64decode(self.headers["Authorization"].split()[1]) == b"shoal:hush"
        claims = {"iss": provider.url, "aud": "shoal", "sub": "7", "exp": 1 << 32}
        claims |= {"nonce": asked["nonce"], **provider.claims}
        key = jwt.Key.load(provider.key, "ES256")
        self._answer({"id_token": jwt.encode(claims, key, "ES256"), "access_token": "a"})

    def _answer(self, document: object) -> None:
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def oidc_provider(
    address: str = "127.0.0.1", tls: ssl.SSLContext | None = None
) -> Iterator[Provider]:
    with Provider(address, tls) as provider:
        threading.Thread(target=provider.serve_forever, args=(0.02,)).start()
        try:
            yield provider
        finally:
            provider.shutdown()
