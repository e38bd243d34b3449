"""A DNS provider in memory, behind the product's own jobs."""

import asyncio
from collections.abc import Callable, Sequence
from typing import override

from manager.ingress.dns import zone_jobs
from manager.ingress.dns.outside import DnsOutside
from manager.ingress.dns.settings import Access
from manager.ingress.dns.zone_edits import Edit, RecordSet
from manager.ingress.dns.zone_jobs import Job, Outcome, Poll, Preview, ProviderFailed, Sync
from shoal.model.ingress.dns_records import Lookup


class MemoryZone:
    """`before_edit` may raise `ProviderFailed`; `after_edit` sees every state of the zone."""

    ttl = 60

    def __init__(self, *records: RecordSet) -> None:
        self.sets = {(record.name, record.kind): record for record in records}
        self.edits: list[Edit] = []
        self.error = ""
        self.is_atomic = False
        self.before_edit: Callable[[Edit], None] = lambda _: None
        self.after_edit: Callable[[], None] = lambda: None

    def read(self) -> list[RecordSet]:
        if self.error:
            raise ProviderFailed(self.error)
        return list(self.sets.values())

    def write(self, edits: Sequence[Edit]) -> None:
        for edit in edits:
            if not self.is_atomic or edit is edits[0]:
                self.before_edit(edit)
            self.edits.append(edit)
            new = edit.new
            if edit.kind == "TXT":  # single values, as at most providers
                kept = self.values(edit.name, "TXT").difference(edit.removed)
                new = tuple(sorted(kept.union(edit.added)))
            self.sets[edit.name, edit.kind] = RecordSet(edit.name, edit.kind, new, self.ttl)
            if not new:
                del self.sets[edit.name, edit.kind]
            if not self.is_atomic or edit is edits[-1]:
                self.after_edit()

    def name_servers(self) -> tuple[str, ...]:
        return ()

    def pause(self) -> None:
        pass

    def values(self, name: str, *kinds: str) -> set[str]:
        found = (self.sets.get((name, kind)) for kind in kinds or ("A", "AAAA"))
        return {value for record in found if record for value in record.values}

    def resolve(self, name: str) -> set[str]:
        """Answer as a name server does: only the closest existing parent's wildcard counts."""
        parent = name
        while parent and not any(f".{known}".endswith(f".{parent}") for known, _ in self.sets):
            parent = parent.partition(".")[2]
        return self.values(name if parent == name else f"*.{parent}")


class MemoryProvider(DnsOutside):
    """`answers` has the responses of the URLs for `--address-from`; `expired` has tokens."""

    def __init__(self, zone: MemoryZone | None = None) -> None:
        super().__init__()
        self.zone = zone or MemoryZone()
        self.answers: dict[str, Lookup] = {}
        self.expired: set[str] = set()
        self.seconds = 1.0
        self.calls = 0

    @override
    async def call(self, access: Access, job: Job) -> Outcome:
        self.calls += 1
        await asyncio.sleep(self.seconds)
        if access.credential in self.expired:
            return zone_jobs.failed(ProviderFailed("the token has expired"))
        try:
            match job:
                case Sync(wish, suspects):
                    return zone_jobs.sync(self.zone, wish, suspects)
                case Preview(wish):
                    return zone_jobs.preview(self.zone, wish)
                case Poll():
                    return Outcome(confirmed=("memory",))
                case _:
                    self.zone.read()
                    return Outcome()
        except ProviderFailed as error:
            return zone_jobs.failed(error)

    @override
    async def look_up(self, url: str) -> Lookup:
        return self.answers.get(url, Lookup(error=f"{url} failed"))
