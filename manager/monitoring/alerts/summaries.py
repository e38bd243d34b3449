"""The summary of the daily image check, which is neither repeated nor resolved. Pure."""

from collections.abc import Iterator, Set
from datetime import datetime
from typing import override

from msgspec.structs import asdict, replace

from manager.monitoring.alerts.messages import SUMMARY, Message, dashboard_url, message_of
from manager.monitoring.alerts.rules import is_silenced
from manager.state.pauses import IMAGE_CHECK
from manager.state.view import View
from shoal.common.error_text import printable
from shoal.model.api.alerts import ChannelKind
from shoal.model.api.problems import Severity
from shoal.model.apps.image_checks import DAILY, DailyImageCheck
from shoal.model.changes import Group, Update
from shoal.model.ids import NodeID
from shoal.model.problems.alerts import Alert, AlertChannel

_KIND = "outdated-images"
_ADVICE = "`shoal outdated` lists all images, and `shoal update APP` deploys new digests."


class Summary(Message, frozen=True, kw_only=True):
    """A message with a line for each image."""

    images: tuple[str, ...]

    @override
    def details(self, room: int) -> str:
        for count in range(len(self.images), 0, -1):
            rest = [f"and {len(self.images) - count} more"] if self.images[count:] else []
            text = "\n".join((*self.images[:count], *rest, "", self.reason))
            if len(text.encode()) <= room:
                return text
        return self.reason


def summary_channels(view: View) -> set[str]:
    """Return the channels that receive warnings."""
    return {
        channel.name
        for channel in view.all_keyed(AlertChannel)
        if channel.kind != ChannelKind.HEARTBEAT and channel.severity == Severity.WARNING
    }


def due_summary(view: View, me: NodeID, now: datetime) -> tuple[Summary, set[str]] | None:
    """Return the summary and the channels that still lack it, if there are any."""
    daily = view.keyed(DailyImageCheck, DAILY)
    if daily is None or not daily.summary_id or IMAGE_CHECK.holds(view):
        return None
    alert = Alert(
        id=Alert.id_for(daily.summary_id),
        created_at=daily.checked_at or now,
        cause=_KIND,
        kind=_KIND,
        severity=Severity.WARNING.value,
        title=daily.title,
        reason=_ADVICE,
    )
    channels = summary_channels(view).difference(daily.sent_to)
    if not channels or is_silenced(view, alert, now):
        return None
    link = f"{dashboard_url(view, me)}/#/updates"
    message = replace(message_of(view, me, alert, None), status=SUMMARY, link=link)
    return Summary(**asdict(message), images=tuple(map(printable, daily.lines))), channels


def saving_deliveries(view: View, summary: Summary, channels: Set[str]) -> Iterator[Group]:
    daily = view.keyed(DailyImageCheck, DAILY)
    if daily and daily.summary_id == summary.id and channels - set(daily.sent_to):
        sent_to = tuple(sorted({*daily.sent_to, *channels}))
        yield Group((Update(replace(daily, sent_to=sent_to)),))
