"""Pauses the work that two clusters must not both do, since a restore may be a drill. Pure.

Each feature has a command of its own that resumes it. A cluster from `cluster create --from`
waits for its take-over instead (`manager.backup.take_over`).
"""

from collections.abc import Iterable, Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.ingress.dns.zones import RESUME_COMMAND
from manager.view import View
from shoal.model.changes import Change, Delete, Update
from shoal.model.git.reviews import LIFETIME, ReviewApp
from shoal.model.git.sources import GitSource
from shoal.model.ingress.dns_records import DnsAddresses, DnsZone
from shoal.model.ingress.floating_ip import FloatingIP
from shoal.model.reboots import RebootSchedule


def pause(view: View, now: datetime) -> Iterator[Change]:
    """A step of the restore."""
    for address in view.all_keyed(FloatingIP):
        yield Update(replace(address, is_restored=True, updated_at=now))
    for schedule in view.all_keyed(RebootSchedule):
        yield Update(replace(schedule, is_restored=True, updated_at=now))
    for source in view.all_keyed(GitSource):
        yield Update(replace(source, is_restored=True))
    for review in view.all_keyed(ReviewApp):
        if review.expires is not None:  # a deploy since the backup may have extended it
            yield Update(replace(review, expires=now + LIFETIME))
    yield from map(Delete, view.all_keyed(DnsAddresses))
    for zone in view.all_keyed(DnsZone):
        if not zone.is_paused:
            yield Update(replace(zone, is_paused=True, is_restored=True, updated_at=now))


def notes(view: View) -> dict[str, Iterable[str]]:
    """Return what is paused, under the sentence that says how to resume it."""
    return {
        "floating IP, whose keepalived starts on no further node until `shoal ingress on`": (
            record.address for record in view.all_keyed(FloatingIP) if record.is_restored
        ),
        "scheduled reboots are paused in case the old cluster runs; to resume them, run": (
            schedule.command for schedule in view.all_keyed(RebootSchedule)
        ),
        "git sources, paused until `shoal git sync APP` in case the old cluster still runs": (
            source.app for source in view.all_keyed(GitSource)
        ),
        f"DNS zones, paused until `{RESUME_COMMAND}` in case the old cluster still runs": (
            zone.name for zone in view.all_keyed(DnsZone) if zone.is_restored
        ),
    }
