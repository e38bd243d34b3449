"""The agent's journal: the state it needs before it reaches a manager, in one JSON file.

It holds the assigned tasks and their last statuses, the highest stamp applied, mesh, published
ports and managers; never secrets, configs or registry credentials. After a restart the agent
resumes these tasks as if they had just been assigned. Only `agent.cluster.worker` writes it.
"""

from collections.abc import Mapping
from pathlib import Path

import msgspec
import structlog
from msgspec import field
from msgspec.structs import replace

from agent.disk.state_files import StateFiles
from agent.disk.state_files import replace as replace_file
from shoal.model.assignment import Assignments, Stamp
from shoal.model.errors import Internal
from shoal.model.ids import TaskID
from shoal.model.objects import TaskStatus

_log = structlog.get_logger(__name__)

FILE = "agent.json"
NO_STAMP = Stamp(incarnation=0, epoch=0, revision=0)


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """The journal's content; `assignments` are without secrets."""

    stamp: Stamp = NO_STAMP
    assignments: Assignments = Assignments()
    statuses: Mapping[TaskID, TaskStatus] = field(default_factory=dict)


def without_secrets(assignments: Assignments) -> Assignments:
    """Return the assignments without secrets, configs and registry credentials."""
    return replace(
        assignments,
        tasks={
            key: replace(task, registry_auth="") if task.registry_auth else task
            for key, task in assignments.tasks.items()
        },
        secrets={},
        configs={},
    )


class Journal:
    """Reads and writes the journal file, always as a whole. Blocking: call it from a thread."""

    def __init__(self, directory: Path, files: StateFiles | None = None) -> None:
        self._path = directory / FILE
        self._files = files or StateFiles(directory / "unwritten")

    def load(self) -> Entry:
        """Return the journal; an empty one if there is no file or it is damaged.

        A damaged file is renamed: the managers send everything again, and the engine finds the
        containers by their labels.
        """
        try:
            return msgspec.json.decode(self._files.read(self._path), type=Entry)
        except FileNotFoundError:
            return Entry()
        except msgspec.DecodeError as error:
            _log.error("journal damaged", path=str(self._path), reason=str(error))
            self._path.replace(self._path.with_suffix(".damaged"))
            return Entry()

    def save(self, content: Entry) -> None:
        """Write the journal. On a full disk, `StateFiles` holds it until there is room."""
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._files.keep(self._path, msgspec.json.encode(content), replace_file)
        except OSError as error:
            raise Internal(f"cannot write {self._path}: {error.strerror}") from error

    def remove(self) -> None:
        """Delete the journal when leaving the cluster. Idempotent."""
        self._files.remove(self._path)
