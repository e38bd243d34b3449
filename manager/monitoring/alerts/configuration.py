"""API operations that configure alert channels, settings and silences."""

import math
from collections.abc import Callable, Collection, Iterable
from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from manager.access.app_views import service_names
from manager.cluster_objects.operations import ClusterOperations
from manager.monitoring.alerts.channel_specs import HTTP, checked, destination_of, parse_url
from manager.monitoring.alerts.delivery import deliver
from manager.monitoring.alerts.messages import message_of
from manager.monitoring.alerts.rules import ALL, settings_of
from manager.state.keyed_changes import put
from manager.store.codec import encode
from manager.store.commit import MAX_OPS
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import caller_apps, current_caller
from shoal.model.api.alerts import ChannelKind, ChannelSpec, SettingsSpec, SilenceSpec
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.errors import AlreadyExists, InvalidArgument, NotFound, Unavailable
from shoal.model.formats.units import parse_duration
from shoal.model.formats.wording import with_suggestion
from shoal.model.git.sources import GitBranch
from shoal.model.problems.alerts import OF_APP, Alert, AlertChannel, AlertSilence

_MAX_CHANNELS = 20
_MAX_COMMENT = 200
_DAY = 86400
_MAX_DAYS = 365


class Configuration:
    """Validates and stores changes to the alert configuration."""

    def __init__(self, operations: ClusterOperations, clock: Clock) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock

    async def set_channel(self, given: ChannelSpec, *, only_new: bool = False) -> None:
        spec = checked(given)
        identity = AlertChannel.id_for(spec.name)
        channel = AlertChannel(
            id=identity,
            name=spec.name,
            kind=spec.kind,
            severity=spec.severity,
            destination=destination_of(spec),
            sealed=self._operations.sealer.seal(encode(spec), identity),
        )

        def decide() -> Iterable[Change]:
            others = [
                other for other in self._memory.all_keyed(AlertChannel) if other.id != identity
            ]
            if len(others) >= _MAX_CHANNELS:
                raise InvalidArgument(f"there are {_MAX_CHANNELS} channels: remove one first")
            exists = self._memory.find(identity) is not None
            if exists and only_new:
                raise AlreadyExists(
                    f"there is a channel named {spec.name}: choose another name, or remove"
                    " that channel first"
                )
            if exists and not given.name:
                raise AlreadyExists(
                    f"there is a channel named {spec.name}: give the new one another name,"
                    " or this name to replace it"
                )
            yield put(self._memory, channel)

        await self._write(decide)

    async def remove_channel(self, name: str) -> None:
        """Remove a channel; removing the last one also deletes the firing alerts."""

        def decide() -> Iterable[Change]:
            yield Delete(self._channel(name))
            if len(self._memory.all_keyed(AlertChannel)) == 1:
                firing = [
                    alert for alert in self._memory.all_keyed(Alert) if not alert.resolved_at
                ]
                yield from map(Delete, firing[:MAX_OPS])

        await self._write(decide)

    async def test(self, name: str) -> None:
        """Send a test message from this manager. Its success ends the channel's problem."""
        channel, now, operations = self._channel(name), self._clock.now(), self._operations
        alert = Alert(
            id=Alert.id_for(f"test-{operations.ids.new()[:7]}"),
            created_at=now,
            cause="test",
            kind="test",
            severity=Severity.WARNING.value,
            title="Shoal test alert",
            reason=f"{current_caller()} requested this test message. Nothing is wrong.",
        )
        message = message_of(self._memory, operations.me, alert, None)
        is_heartbeat = channel.kind == ChannelKind.HEARTBEAT
        await operations.writer.record(channel.table, "test", channel.name)
        try:
            await deliver(operations.sealer, channel, None if is_heartbeat else message, now)
        except Unavailable as error:
            raise Unavailable(f"channel {channel.name} failed: {error}") from error

        def clear_error() -> Iterable[Change]:
            stored = self._memory.keyed(AlertChannel, channel.name)
            if stored is not None and stored.error and stored.sealed == channel.sealed:
                yield Update(replace(stored, error=""))

        await self._write(clear_error)

    async def change_settings(self, spec: SettingsSpec) -> None:
        fields: dict[str, Any] = {
            name: _seconds(text, name.capitalize(), least)
            for name, least in (("delay", 0), ("repeat", 0), ("heartbeat", 1))
            if (text := getattr(spec, name)) is not None
        }
        if spec.link is not None:
            fields["link"] = spec.link.strip() and _link(spec.link)
        await self._write(
            lambda: [put(self._memory, replace(settings_of(self._memory), **fields))]
        )

    async def silence(self, spec: SilenceSpec) -> None:
        until = self._clock.now() + timedelta(seconds=_seconds(spec.duration, "Duration", 1))
        if len(spec.comment) > _MAX_COMMENT:
            raise InvalidArgument(
                f"Comment: give at most {_MAX_COMMENT} characters", field="Comment"
            )

        def decide() -> Iterable[Change]:
            match = self._resolve(spec.match)
            silence = AlertSilence(
                id=AlertSilence.id_for(match),
                match=match,
                until=until,
                by=current_caller().name,
                comment=spec.comment,
            )
            yield put(self._memory, silence)

        await self._write(decide)

    async def end_silence(self, match: str) -> None:
        def decide() -> Iterable[Change]:
            names = () if caller_apps() else (match, OF_APP + match)  # its target may be gone
            silence = next(
                filter(None, (self._memory.keyed(AlertSilence, n) for n in names)), None
            )
            silence = silence or self._memory.keyed(AlertSilence, self._resolve(match))
            if silence is None:
                raise NotFound(f"there is no silence for {match}: `shoal alerts` lists them")
            yield Delete(silence)

        await self._write(decide)

    def _resolve(self, text: str) -> str:
        """Resolve a silence's target, rejecting unknown ones so that typos are noticed."""
        alerts, text = self._memory.all_keyed(Alert), text.strip()
        if caller_apps():
            return self._resolve_in_apps(text)
        names = (
            ALL,
            *map(str, ProblemKind),
            *(alert.cause for alert in alerts),
            *(service.spec.name for service in self._memory.services()),
            *(node.hostname for node in self._memory.nodes()),
        )
        known = {name.lower(): name for name in names} | {
            alert.name: alert.cause for alert in alerts
        }
        if found := text if text in names else known.get(text.lower()):
            return found
        apps = {app_of(service.spec.labels) for service in self._memory.services()} - {""}
        apps.update(branch.app for branch in self._memory.all_keyed(GitBranch))
        if found := _match_of_app(text, apps):
            return found
        sentence = (
            f"{text!r} is not an alert, app, service or node; `{ALL}` and these kinds can be"
            f" silenced too: {', '.join(ProblemKind)}"
        )
        raise NotFound(with_suggestion(sentence, text, (*names, *apps)))

    def _resolve_in_apps(self, text: str) -> str:
        """Resolve a target for a user who is limited to apps: an app, service or own alert."""
        own = service_names(self._memory)
        causes = {alert.name: alert.cause for alert in self._memory.all_keyed(Alert)}
        target = causes.get(text.lower(), text)
        if target.removeprefix("service/") in own:
            return target
        if found := _match_of_app(text, caller_apps()):
            return found
        sentence = f"{text!r} is not a service of your apps, an alert of one alone, or your app"
        raise NotFound(with_suggestion(sentence, text, (*own, *caller_apps())))

    def _channel(self, name: str) -> AlertChannel:
        found = self._memory.keyed(AlertChannel, name.lower())
        if found is None:
            raise NotFound(f"channel {name} not found: `shoal alerts` lists them")
        return found

    async def _write(self, decide: Callable[[], Iterable[Change]]) -> None:
        await self._operations.writer.write(lambda: (Group(tuple(decide())), None))


def _link(text: str) -> str:
    """Normalize the dashboard URL: strip credentials, query and fragment."""
    url = parse_url(text, HTTP, "Link")
    return f"{url.origin()}{url.raw_path}".rstrip("/")


def _seconds(text: str, field: str, least: int) -> int:
    refusal = InvalidArgument(
        f"{field}: give a duration from {least}s to {_MAX_DAYS}d,"
        f" such as 30s, 1h30m or 7d, not {text!r}",
        field=field,
    )
    days, _, rest = text[:100].strip().lower().rpartition("d")
    try:
        seconds = int(days or 0) * _DAY + parse_duration(rest or ("0" if days else "")) / 1e9
    except ValueError:
        raise refusal from None
    if not least <= seconds <= _MAX_DAYS * _DAY:
        raise refusal
    return math.ceil(seconds)


def _match_of_app(text: str, apps: Collection[str]) -> str:
    """Return the `match` for `NAME` or `app/NAME`; empty if it is none of the apps."""
    name = text.removeprefix(OF_APP)
    found = name if name in apps else {app.lower(): app for app in apps}.get(name.lower())
    return OF_APP + found if found else ""
