"""Gives a review app the variables and secrets of `shoal env set --review`.

Those are the settings of the app's `review_scope`. A review app gets copies, so it is an
ordinary app afterwards. Of a shared value and one of its own, the later one counts.
"""

from datetime import datetime
from functools import partial

from msgspec.structs import replace

from manager.apps.history.settings import (
    SECRET,
    Entry,
    SettingKey,
    current_secrets,
    read_settings,
    storing,
)
from manager.apps.services.shared_objects import payload_changes
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.secrets_and_configs import new_secret, secret_bytes
from shoal.model.api.apps.settings import Setting, SettingsList
from shoal.model.apps.settings import secret_name
from shoal.model.changes import Change, Group, Update
from shoal.model.git.reviews import ReviewApp, review_scope
from shoal.model.ids import SecretID
from shoal.model.objects import Secret
from shoal.model.shoal_labels import REPLACE
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.stack_labels import APP_LABEL


class ReviewValues:
    """The settings of one review app, which need not be stored yet."""

    def __init__(self, operations: ClusterOperations, review: ReviewApp, now: datetime) -> None:
        self._operations = operations
        self._view, self._sealer = operations.memory, operations.sealer
        self._app, self._scope = review.own_name, review_scope(review.app)
        self._now = now

    @property
    def are_outdated(self) -> bool:
        return bool(self._newer())

    def listed(self) -> SettingsList:
        """Return what the review app has after `store`, with the values of the variables."""
        entries = read_settings(self._view, self._sealer, self._app).entries | self._newer()
        variables, secrets = [], []
        for (kind, name), entry in sorted(entries.items()):
            setting = Setting(name=name, updated_at=entry.updated_at, by_admin=entry.by_admin)
            if kind == SECRET and not entry.is_removed:
                secrets.append(setting)
            elif not entry.is_removed:
                variables.append(replace(setting, value=entry.value))
        return SettingsList(variables=tuple(variables), secrets=tuple(secrets))

    async def store(self) -> None:
        """Copy the newer values. Each secret gets a transaction, since it may fill one."""
        newer = self._newer()
        for secret in [key.name for key in newer if key.kind == SECRET] or [""] * bool(newer):
            await self._operations.writer.write(partial(self._copying, secret))

    def _newer(self) -> dict[SettingKey, Entry]:
        shared, own = (
            read_settings(self._view, self._sealer, app).entries
            for app in (self._scope, self._app)
        )
        return {key: entry for key, entry in shared.items() if _replaces(entry, own.get(key))}

    def _copying(self, secret: str) -> tuple[Group, None]:
        """Return the changes that copy all variables and one secret."""
        before = read_settings(self._view, self._sealer, self._app)
        variables, secrets, changes = (
            dict(before.variables),
            dict(before.secrets),
            list[Change](),
        )
        for (kind, name), entry in self._newer().items():
            if kind != SECRET:
                variables[name] = entry
            elif name == secret:
                changes, identity = self._content_changes(name, entry)
                secrets[name] = replace(entry, value=identity)
        after = replace(before, variables=variables, secrets=secrets)
        changes += storing(self._view, self._sealer, self._app, after, self._now)
        return Group(tuple(changes), f"settings of {self._app}"), None

    def _content_changes(self, key: str, entry: Entry) -> tuple[list[Change], str]:
        """Return the changes of the review app's own Swarm secret, and its ID after them."""
        name = secret_name(self._app, key)
        own = current_secrets(self._view, self._app).get(name)
        shared = self._view.secret(SecretID(entry.value))
        if entry.is_removed or shared is None:
            return [Update(replace(own, replaced=True))] if own else [], ""
        labels = {APP_LABEL: self._app, REPLACE: "true"}
        spec = PayloadSpec(name=name, labels=labels, data=secret_bytes(self._sealer, shared))
        wanted = new_secret(self._sealer, spec, SecretID(self._operations.ids.new()), self._now)
        changes = payload_changes(self._view, wanted, self._sealer)
        results = (*(change.object for change in changes), own)
        current = next(one for one in results if isinstance(one, Secret) and not one.replaced)
        return list(changes), current.id


def _replaces(shared: Entry, own: Entry | None) -> bool:
    if own is None:
        return not shared.is_removed
    if shared.updated_at == own.updated_at:  # undoing `--service` keeps the time
        return shared.services != own.services
    return shared.updated_at > own.updated_at
