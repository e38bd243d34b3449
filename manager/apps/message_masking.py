"""Masks an app's stored variables and secrets in text that viewers or alert channels get."""

from collections.abc import Iterable
from functools import cached_property

import msgspec
import structlog
from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.settings import read_settings
from manager.apps.history.source_history import SourceHistory
from manager.operations.secrets_and_configs import secret_bytes
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.response_masking import masked
from shoal.common.masked_text import MASK, TextMask, references
from shoal.model.api.problems import OF_GIT, Problem
from shoal.model.apps.settings import MAX_VALUE_BYTES, AppSettings
from shoal.model.apps.versions import app_of
from shoal.model.errors import Internal
from shoal.model.ids import TaskID
from shoal.model.spec.service import ServiceSpec

_log = structlog.get_logger(__name__)


class StoredValues:
    """The present and earlier values of some apps.

    Args:
        specs: those of the tasks that the text is about, which may be outdated.
    """

    def __init__(
        self, view: View, sealer: Sealer, apps: Iterable[str], specs: Iterable[ServiceSpec] = ()
    ) -> None:
        self._view, self._sealer = view, sealer
        self._apps, self._specs = tuple(apps), tuple(specs)
        self._placeholders: dict[str, str] = {}
        self.read()

    def read(self) -> None:
        """Add the values that are stored now. Those that were read before remain masked."""
        for app in self._apps:
            try:
                self._placeholders.update(_placeholders(self._view, self._sealer, app))
            except Internal as error:  # a damaged record must not stop statuses and alerts
                _log.warning("stored values cannot be masked", app=app, reason=str(error))
        self._mask = TextMask(self._placeholders)

    def masked(self, text: str) -> str:
        has_value = self._mask.apply(text) != text
        return self._mask.apply(text, self._public) if has_value else text

    @cached_property
    def _public(self) -> str:
        """What viewers can read anyway, such as images. A mask there would reveal the value."""
        services = (s for app in self._apps for s in self._view.services_of_app(app))
        specs = msgspec.to_builtins([*self._specs, *(service.spec for service in services)])
        nodes = [(node.name, node.addr) for node in self._view.nodes()]
        return msgspec.json.encode([self._apps, masked(specs), nodes]).decode()


def masked_problem(view: View, sealer: Sealer, problem: Problem) -> Problem:
    """Mask what a problem quotes from a task's output, a health check or a git job."""
    task = view.task(TaskID(problem.task_id))
    specs = [task.service_spec] if task is not None else []
    apps = {app_of(spec.labels) for spec in specs}
    if problem.id.startswith(OF_GIT):
        apps.add(problem.id.split("/")[1])
    mask = StoredValues(view, sealer, apps, specs).masked
    logs = tuple(map(mask, problem.logs))
    return replace(problem, title=mask(problem.title), reason=mask(problem.reason), logs=logs)


def _placeholders(view: View, sealer: Sealer, app: str) -> dict[str, str]:
    """Return the placeholders by value, also of replaced values, which may still run."""
    if view.keyed(AppSettings, app) is None:
        return {}
    found = {
        secret_bytes(sealer, secret).decode(errors="replace").strip(): MASK
        for secret in view.secrets()
        if app_of(secret.labels) == app and len(secret.sealed) <= MAX_VALUE_BYTES
    }
    for sources in SourceHistory(view, sealer, read_history(view, app)).newest_first():
        for source in sources.values():
            stored, applied = source.project.variables.stored, source.applied
            found |= references(stored, applied.values, applied.named_values)
    return found | references(read_settings(view, sealer, app).values)
