"""The variables and secrets of a `NewApp`, which only its first deploy stores."""

import asyncio
from collections.abc import Mapping, Sequence

from msgspec import Struct

from manager.apps.commands.settings_requests import CheckedChange, SettingsRequests
from manager.apps.files.pasted_project import IMAGE_SERVICE
from manager.apps.history.settings import SECRET, VARIABLE
from manager.cluster_objects.operations import ClusterOperations
from manager.state.view import View
from manager.store.commit import fold
from manager.store.draft import Draft
from manager.store.memory import Memory
from manager.store.tables import Tables, tables_of
from shoal.common.clock import Clock
from shoal.model.api.apps.new_apps import NewApp
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.changes import Change


class NewAppValues(Struct, frozen=True):
    """The checked changes of a new app's settings, by kind."""

    requests: SettingsRequests
    checked: Mapping[str, CheckedChange]

    @property
    def notices(self) -> list[str]:
        return [str(notice) for checked in self.checked.values() for notice in checked.notices]

    def names(self, kind: str) -> tuple[str, ...]:
        return self.checked[kind].set_names if kind in self.checked else ()

    def change(self, view: Tables) -> Sequence[Change]:
        """Return the writes that store the values. Both kinds write to one record."""
        draft = Draft(view)
        changes: list[Change] = []
        for checked in self.checked.values():
            written = checked.change(draft)
            draft.apply(written)
            changes += written
        return fold(changes)

    async def cluster_after(self, memory: Memory) -> View:
        """Return the cluster as it is once the values are stored."""
        if not self.checked:
            return memory
        draft = Draft(await asyncio.to_thread(tables_of, memory.objects()))
        draft.apply(await asyncio.to_thread(self.change, draft))
        return draft

    async def audit(self) -> None:
        for kind, checked in self.checked.items():
            await self.requests.audit(kind, checked)


async def new_app_values(
    operations: ClusterOperations, clock: Clock, app: str, request: NewApp
) -> NewAppValues:
    """Check the request's values as `shoal env set` and `shoal secret set` would."""
    requests = SettingsRequests(operations, clock, app, is_new=True)
    checked = {}
    if request.dotenv or request.variables:
        services = (IMAGE_SERVICE,) if request.image.strip() else ()
        checked[VARIABLE] = await requests.of_variables(
            VariablesChange(set=request.variables, dotenv=request.dotenv, services=services)
        )
    if request.secrets:
        checked[SECRET] = await requests.of_secrets(SecretsChange(set=request.secrets))
    return NewAppValues(requests, checked)
