"""Tells which URLs a command must leave working, because they worked before. Pure.

A command that takes services away or replaces their data notes the working URLs in the app's
`RunningCommands`. They are owed until a command finds them working, or a rollout inherits them.
"""

from msgspec.structs import replace

from manager.state.keyed_changes import put
from manager.state.running_commands import activities, record_of
from manager.state.view import View, is_stopped
from shoal.model.changes import Change
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, OwedUrls, RunningCommands


def is_alone(view: View, app: str, uid: str) -> bool:
    """Whether no other command is changing the app. A held rollout changes nothing."""
    rollout = view.keyed(AppRollout, app)
    held = [rollout.uid] if rollout is not None and rollout.is_held else []
    return all(other in (uid, *held) for _, other in activities(view, app))


def _is_whole(view: View, app: str, uid: str) -> bool:
    """A service that the owner has stopped or scaled to 0 may break any URL."""
    return is_alone(view, app, uid) and not any(
        is_stopped(view, service) or _is_at_zero(service)
        for service in view.services_of_app(app)
    )


def _is_at_zero(service: Service) -> bool:
    return mode_of(service.spec) is Mode.REPLICATED and not replicas_of(service.spec)


def _joined(one: OwedUrls, other: OwedUrls) -> OwedUrls:
    return OwedUrls(
        working=tuple(sorted({*one.working, *other.working})),
        served=tuple(sorted({*one.served, *other.served})),
        statuses={**one.statuses, **other.statuses},
    )


def _noted(view: View, app: str) -> OwedUrls:
    record = record_of(view, app)
    return OwedUrls(working=record.working_urls, served=record.served_urls)


def _of_rollout(view: View, app: str) -> OwedUrls:
    rollout = view.keyed(AppRollout, app)
    return rollout.owed_urls if rollout is not None else OwedUrls()


def owed_by(view: View, app: str, uid: str, own: OwedUrls) -> OwedUrls:
    """Return the URLs that a command must leave working: its `own`, and those of the app."""
    if not _is_whole(view, app, uid):
        return own
    return _joined(own, _joined(_noted(view, app), _of_rollout(view, app)))


def inheriting(view: View, rollout: AppRollout) -> AppRollout:
    """Return a new rollout with the URLs that earlier commands have left broken."""
    owed, noted = _of_rollout(view, rollout.app), _noted(view, rollout.app)
    left_stopped = set(rollout.stopped).difference(rollout.services if rollout.starts else ())
    if not (left_stopped or any(map(_is_at_zero, view.services_of_app(rollout.app)))):
        # An earlier version may lack a page that a later one has added.
        owed = _joined(owed, replace(noted, served=()) if rollout.is_rollback else noted)
    return replace(rollout, owed=replace(owed, rollout=rollout.uid if owed.working else ""))


def noting_urls(view: View, app: str, found: OwedUrls) -> tuple[Change, ...]:
    """Return the change that makes these URLs owed. It drops those that the app has lost."""
    urls = _joined(found, _noted(view, app))
    present = {url for s in view.services_of_app(app) for url in urls_of(s.spec)}
    record = replace(
        record_of(view, app),
        working_urls=tuple(url for url in urls.working if url in present),
        served_urls=tuple(url for url in urls.served if url in present),
    )
    return _storing(view, record)


def forgetting_urls(view: View, app: str, uid: str, checked: OwedUrls) -> tuple[Change, ...]:
    """Return the change after a command has found that these URLs work."""
    record = record_of(view, app)
    if not (_is_whole(view, app, uid) and {*record.working_urls} <= {*checked.working}):
        return ()
    return _storing(view, replace(record, working_urls=(), served_urls=()))


def _storing(view: View, record: RunningCommands) -> tuple[Change, ...]:
    return (put(view, record),) if record != record_of(view, record.app) else ()
