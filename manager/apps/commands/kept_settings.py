"""Decides whether a removed app's variables and secrets stay: its data may need a password."""

from datetime import datetime

from manager.apps.history.history_store import read_history
from manager.apps.history.settings import present, read_settings
from manager.apps.services.spec_entries import container_of
from manager.apps.volumes.volume_removal import AppVolumes
from manager.state.keyed_changes import edit
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.settings import SettingsHold
from shoal.model.changes import Change


def are_needed(view: View, sealer: Sealer, app: str, volumes: AppVolumes) -> bool:
    """Whether the app has settings, and leaves data in volumes or host paths."""
    settings = read_settings(view, sealer, app)
    if not (settings.values or settings.secret_names):
        return False
    return bool(volumes.names or volumes.anonymous or view.keyed(SettingsHold, app)) or any(
        mount.type == "bind" and not mount.read_only
        for version in read_history(view, app).versions
        for spec in version.services.values()
        for mount in container_of(spec).mounts
    )


def secret_ids(view: View, sealer: Sealer, app: str) -> set[str]:
    """Return the Swarm secrets of `shoal secret set`. The project has the others' contents."""
    return {entry.value for entry in present(read_settings(view, sealer, app).secrets).values()}


def holding(view: View, app: str, now: datetime) -> tuple[Change, ...]:
    """Return the change that makes a repeated removal keep the settings too."""
    return edit(view, SettingsHold, app, now)
