"""Masks an app's variables and secrets in every text that leaves its tasks or their logs."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property

import msgspec
import structlog
from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.service_source import DeployedProject
from manager.apps.history.settings import read_settings
from manager.apps.history.source_history import SourceHistory
from manager.apps.history.versions import stored_versions
from manager.apps.services.spec_entries import environment_of
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.response_masking import masked
from shoal.common.masked_text import (
    MASK,
    TextMask,
    has_secret_name,
    possible_secrets,
    references,
)
from shoal.model.api.problems import OF_GIT, Problem
from shoal.model.apps.settings import MAX_VALUE_BYTES
from shoal.model.apps.versions import app_of
from shoal.model.errors import Internal
from shoal.model.ids import TaskID
from shoal.model.objects import Task
from shoal.model.spec.service import ServiceSpec

_log = structlog.get_logger(__name__)


class AppValues:
    """The present and earlier values of some apps.

    Args:
        specs: those of the tasks that the text is about, which may be outdated.
    """

    def __init__(
        self, view: View, sealer: Sealer, apps: Iterable[str], specs: Iterable[ServiceSpec] = ()
    ) -> None:
        self._view, self._sealer = view, sealer
        self._apps = tuple(filter(None, apps))
        self._specs = list(specs)
        for app in self._apps:
            self._specs += (service.spec for service in view.services_of_app(app))
            for version in stored_versions(view, app):
                self._specs += version.services.values()
        self._placeholders = references(*map(_named_as_secrets, self._specs))
        self.read()

    @classmethod
    def of_task(cls, view: View, sealer: Sealer, task: Task) -> AppValues:
        return cls(view, sealer, [app_of(task.service_spec.labels)], [task.service_spec])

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
        specs = msgspec.to_builtins(self._specs)
        nodes = [(node.name, node.addr) for node in self._view.nodes()]
        return msgspec.json.encode([self._apps, masked(specs), nodes]).decode()


def masked_problems(view: View, sealer: Sealer, problems: Sequence[Problem]) -> list[Problem]:
    """Mask what problems quote from a task's output, a health check or a git job."""
    specs: defaultdict[str, list[ServiceSpec]] = defaultdict(list)
    positions: defaultdict[str, list[int]] = defaultdict(list)
    for position, problem in enumerate(problems):
        if (task := view.task(TaskID(problem.task_id))) is not None:
            app = app_of(task.service_spec.labels)
            specs[app].append(task.service_spec)
            positions[app].append(position)
        elif problem.id.startswith(OF_GIT):
            positions[problem.id.split("/")[1]].append(position)
    shown = list(problems)
    for app, of_app in positions.items():  # reading an app's values is the slow part
        mask = AppValues(view, sealer, [app], specs[app]).masked
        for position in of_app:
            problem = problems[position]
            logs = tuple(map(mask, problem.logs))
            shown[position] = replace(
                problem, title=mask(problem.title), reason=mask(problem.reason), logs=logs
            )
    return shown


def _placeholders(view: View, sealer: Sealer, app: str) -> dict[str, str]:
    """Return the placeholders by value, also of replaced values, which may still run."""
    found = {
        secret_bytes(sealer, secret).decode(errors="replace").strip(): MASK
        for secret in view.secrets()
        if app_of(secret.labels) == app and len(secret.sealed) <= MAX_VALUE_BYTES
    }
    for sources in SourceHistory(view, sealer, read_history(view, app)).newest_first():
        # The services of one deploy share its project.
        projects = {id(source.project): source.project for source in sources.values()}
        for project in projects.values():
            found |= references(*_project_values(project))
        for source in sources.values():
            found |= references(source.applied.values, source.applied.named_values)
    return found | references(read_settings(view, sealer, app).values)


def _project_values(project: DeployedProject) -> Iterator[Mapping[str, str]]:
    """Yield the values from the shell, `.env` and each `env_file`, and the stored ones."""
    if (written := project.written) is not None:
        yield from map(possible_secrets, (written.variables, *written.env_files.values()))
    yield possible_secrets(project.variables.inputs)
    yield project.variables.stored


def _named_as_secrets(spec: ServiceSpec) -> dict[str, str]:
    """Return the credentials in an environment, which may be written in the Compose file."""
    entries = environment_of(spec).items()
    return {name: entry.partition("=")[2] for name, entry in entries if has_secret_name(name)}
