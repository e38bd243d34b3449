"""A manager on a simulated store, with its user API port on loopback."""

import ssl
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, override

from aiohttp import ClientSession

from shoal.common.clock import SystemClock
from shoal.common.pki.certificates import new_csr_pem, new_key_pem
from tests.unit.manager.api.manager_api import Client, Manager

PASSWORD = "corréct horse"


class SteppedClock(SystemClock):
    """A clock that tests advance by hand, for rate limits."""

    ahead = timedelta()

    @override
    def now(self) -> datetime:
        return super().now() + self.ahead


class Port:
    """Test clients: `root` uses the unix socket, `ask` the user API port."""

    def __init__(
        self, manager: Manager, root: Client, http: ClientSession, number: int, directory: Path
    ) -> None:
        self.manager, self.root, self.http = manager, root, http
        self.number, self.directory = number, directory
        self.url = f"https://127.0.0.1:{number}"

    def tls(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=self.manager.backend.access.settings.get().ca)
        return context

    async def ask(
        self, route: str, who: str | ssl.SSLContext = "", body: Any = None, **headers: str
    ) -> tuple[int, Any]:
        """Send `METHOD /path` with a token or a certificate."""
        method, path = route.split()
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if isinstance(who, str):
            headers["Authorization"], who = f"Bearer {who}".strip(), self.tls()
        async with self.http.request(
            method, self.url + path, json=body, headers=headers, ssl=who
        ) as answer:
            assert "Set-Cookie" not in answer.headers
            assert "frame-ancestors 'none'" in answer.headers["Content-Security-Policy"]
            if path.endswith("/attach"):  # as in Docker, errors before a hijack are plain text
                return answer.status, await answer.text()
            return answer.status, await answer.json(content_type=None)

    async def as_root(self, route: str, body: Any = None) -> Any:
        method, path = route.split()
        status, answer = await self.root.ask(method, path, body)
        assert status < 300, answer
        return answer

    async def invite(self, user: str = "") -> Any:
        return await self.as_root(
            "POST /shoal/v1/dashboard", {"port": self.number, "user": user}
        )

    async def log_in(self, **proof: str) -> tuple[int, Any]:
        return await self.ask("POST /auth/login", body=proof)

    async def token(self, user: str = "") -> str:
        return str((await self.log_in(code=(await self.invite(user))["code"]))[1]["token"])

    async def certificate(
        self, role: str, path: str = "/shoal/v1/access/users"
    ) -> ssl.SSLContext:
        """Add a user who is named after the role."""
        key, file = new_key_pem(), self.directory / "client.pem"
        request = {"name": role, "role": role, "csr": new_csr_pem(key).decode()}
        added = await self.as_root(f"POST {path}", request)
        file.write_bytes(key + added["certificate"].encode())
        context = self.tls()
        context.load_cert_chain(file)
        return context
