"""The cluster's account with an ACME CA, shared by all orders.

The account key is stored before registration, so a leader change cannot create a second
account.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from manager.ingress.certificates.acme_client import (
    AcmeClient,
    Busy,
    Problem,
    Refused,
    acme_client,
)
from manager.ingress.certificates.inventory import digest
from manager.ingress.certificates.names import directory_of
from manager.ingress.certificates.records import Records
from manager.state.keyed_changes import delete, edit, insert
from manager.store.encryption import Sealer
from shoal.common.clock import Clock
from shoal.common.pki.certificates import new_key_pem
from shoal.model.changes import Change
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.certificates import AcmeAccount, RefusedEmail

ACCOUNT_UNKNOWN = "accountDoesNotExist"
_EMAIL_REFUSALS = ("invalidContact", "unsupportedContact", "invalidEmail")


class Accounts:
    """Opens ACME clients, registering the account if needed."""

    def __init__(self, records: Records, sealer: Sealer, clock: Clock) -> None:
        self._records = records
        self._sealer = sealer
        self._clock = clock
        # Held across requests, so that only one of several concurrent orders registers.
        self._registering = asyncio.Lock()

    @asynccontextmanager
    async def client(self, spec: IngressSpec) -> AsyncIterator[AcmeClient]:
        """Yield a client once the account is registered and the authority responds."""
        directory = directory_of(spec)
        await self._records.write(lambda: self._create(directory))
        account = self._account(directory)
        key_pem = self._sealer.open(account.sealed_key, account.id)
        async with acme_client(directory, spec.acme_ca, key_pem, self._clock) as client:
            try:
                async with self._registering:
                    await self._register(client, self._account(directory), spec.email)
                yield client
            except Refused as error:
                if error.kind == ACCOUNT_UNKNOWN:
                    await self._save(directory, url="")
                raise

    async def _register(self, client: AcmeClient, account: AcmeAccount, email: str) -> None:
        if self._clock.now() < account.retry_after:
            raise Busy("it has asked to wait", account.retry_after)
        client.account_url = account.url
        try:
            await client.directory()
            if not account.url or account.email != email:
                await self._send_email(client, digest(account.directory), email)
                await self._save(account.directory, url=client.account_url, email=email)
        except Busy as error:
            await self._save(account.directory, retry_after=error.until)
            raise

    async def _send_email(self, client: AcmeClient, key: str, email: str) -> None:
        """Register with this email address, and store whether the authority has refused it."""
        memory = self._records.memory
        try:
            await client.register(email)
        except Refused as error:
            if error.kind not in _EMAIL_REFUSALS:
                raise
            now = self._clock.now()
            await self._records.write(lambda: edit(memory, RefusedEmail, key, now, email=email))
            advice = "; an admin can give another with `shoal ingress on --email ADDRESS`"
            raise Refused(Problem(error.kind, error.detail + advice)) from error
        await self._records.write(lambda: delete(memory, RefusedEmail, key))

    def _create(self, directory: str) -> list[Change]:
        identity, now = AcmeAccount.id_for(digest(directory)), self._clock.now()
        if self._records.memory.find(identity) is not None:
            return []
        key = self._sealer.seal(new_key_pem(), identity)
        return [
            insert(
                AcmeAccount(id=identity, created_at=now, directory=directory, sealed_key=key)
            )
        ]

    def _account(self, directory: str) -> AcmeAccount:
        return self._records.read(AcmeAccount, digest(directory))

    async def _save(self, directory: str, **fields: Any) -> None:
        await self._records.update(AcmeAccount, digest(directory), **fields)
