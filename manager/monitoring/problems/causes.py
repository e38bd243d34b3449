"""Determines why a task fails from its error message and its output.

Besides the table of stored causes, it reads the words of the kernel, of registries and of the
task's program. `tests/e2e/dashboard/test_ten_faults.py` checks them against real daemons.
"""

import re

from msgspec import Struct

from manager.monitoring.problems.facts import TaskOutput
from manager.monitoring.problems.wording import capitalized, listed, sentences, size
from manager.orchestration.tasks.readiness import trouble_of
from shoal.model.api.problems import ProblemKind
from shoal.model.apps.service_images import image_names
from shoal.model.defaults import image_registry
from shoal.model.formats.image_reference import parse_reference, without_digest
from shoal.model.formats.numbers import parse_integer
from shoal.model.objects import Task
from shoal.model.services.resources import reservations_of
from shoal.model.states import TaskState
from shoal.model.stored_causes import (
    EXITS,
    HEALTH_FAILURES,
    MIGRATION_SIGNS,
    MISSING_IMAGES,
    NO_ROOM,
    StoredCause,
    Why,
    parse_cause,
)

_NO_SPACE = re.compile(r"no space left|disk quota exceeded|disk .{0,200}is full", re.IGNORECASE)
_SECRET_FILE = re.compile(r"/run/secrets/([\w.-]*\w)")
_REFUSED = re.compile(
    r"authentication fail|access denied|unauthorized|wrongpass"
    r"|(wrong|invalid|incorrect|bad|expired)\b.{0,30}(password|secret|token|credential|api.key)"
    r"|(password|secret|token|credential).{0,40}(wrong|invalid|incorrect|rejected|expired)",
    re.IGNORECASE,
)
_UNREADABLE = re.compile(
    r"no such file|not found|not exist|missing|can.?(no)?t ", re.IGNORECASE
)
_LAST_WORDS = 5
"""Only this many final log lines are searched; earlier ones rarely explain the exit."""
_EXIT_CODES = {
    126: "That usually means that its command is not executable",
    127: "That usually means that a command was not found",
    137: "It was killed (SIGKILL)",
    139: "That is a segmentation fault",
}

_AWAITED = {
    Why.WAITS_FOR_DIRECTORY: "directory",
    Why.WAITS_FOR_DISK: "disk",
    Why.WAITS_FOR_SHARE: "share",
}


class Cause(Struct, frozen=True):
    """A diagnosed cause.

    `summary` is the last part of the problem's title; `subject` is the affected image,
    registry, port or secret.
    """

    kind: ProblemKind
    summary: str
    reason: str
    subject: str = ""
    may_need_login: bool = False


def cause_of(task: Task, output: TaskOutput, failures: int) -> Cause | None:
    """Return why a task fails (`failures` times in a row), or None if it is only slow."""
    error, stored = task.status.err, parse_cause(task.status.err)
    is_failing = output.is_failing and not task.ended
    if is_failing or stored.kind in (*HEALTH_FAILURES, Why.CHECK_FAILED, Why.SLOW_START):
        reason = sentences(f"The health check {output.health or 'has failed too often'}")
        return Cause(ProblemKind.UNHEALTHY, "its health check fails", reason)
    may_be_starting = stored.kind in (Why.NOT_LISTENING, Why.OTHER_PORT, *MIGRATION_SIGNS)
    may_be_starting |= awaits_owner(task) and task.status.state > TaskState.PENDING
    if (not error or may_be_starting) and not task.ended:
        return None
    if noun := _AWAITED.get(stored.kind):
        summary = f"it waits for {noun} {stored.subject}"
        return Cause(ProblemKind.CANNOT_START, summary, sentences(f"A task {error}"))
    if _is_disk_full(task, output):
        reason = sentences(f"A task could not write: {trouble_of(task)}")
        return Cause(ProblemKind.DISK_FILLING, "a disk is full", reason)
    port = stored.find(Why.PORT_IN_USE, Why.PORT_ALLOCATED)
    if port and parse_integer(number := port.subject.rpartition(":")[2]):  # it may be masked
        said = port if port.kind is Why.PORT_ALLOCATED else error
        reason = sentences(f"A task cannot get its port: {said}")
        return Cause(ProblemKind.PORT_TAKEN, f"port {number} is taken", reason, number)
    if task.status.state <= TaskState.PENDING:
        return _waiting(task, stored)
    if stored.kind in MISSING_IMAGES:
        return _image(task, stored)
    if error and stored.kind not in EXITS:
        return _not_started(task)
    return _secret(task, output) or _exit(task, failures)


def _is_disk_full(task: Task, output: TaskOutput) -> bool:
    return any(
        _NO_SPACE.search(line) for line in (task.status.err, *output.logs[-_LAST_WORDS:])
    )


def awaits_owner(task: Task) -> bool:
    """Whether a sidecar task is waiting for its owner task."""
    return parse_cause(task.status.err).kind is Why.WAITS_FOR_OWNER


def owner_cause(task: Task, kind: ProblemKind) -> Cause:
    """Return the cause for a sidecar task that waits for its owner."""
    summary = f"it waits for service {parse_cause(task.status.err).subject}"
    return Cause(kind, summary, sentences(f"A task {task.status.err}"))


def _waiting(task: Task, stored: StoredCause) -> Cause:
    if awaits_owner(task):
        return owner_cause(task, ProblemKind.CANNOT_START)
    if task.status.state is TaskState.NEW:
        return _not_started(task)
    said = f"The scheduler says: {task.status.err}"
    if stored.kind in (Why.WAITS_FOR_VOLUME, Why.VOLUMES_APART):
        return Cause(
            ProblemKind.NO_HOST, "it is waiting for the node that has its volume", said
        )
    if stored.kind is Why.VOLUME_HELD:
        reason = f"{said}. It starts when the restore, move or backup of that volume ends"
        return Cause(
            ProblemKind.BELOW_REPLICAS, "its volume is being copied", sentences(reason)
        )
    if stored.kind is Why.WAITS_FOR_PATH:
        return Cause(
            ProblemKind.NO_HOST, "it is waiting for the node that has its host path", said
        )
    if stored.kind is Why.OUTDATED_COPY:
        return Cause(ProblemKind.NO_HOST, "it would get an outdated copy of its volume", said)
    if stored.find(*NO_ROOM, Why.MAX_REPLICAS):
        wanted = reservations_of(task.spec)
        amounts = [f"{size(wanted.memory_bytes)} of memory"] if wanted.memory_bytes else []
        amounts += [f"{wanted.nano_cpus / 1e9:g} CPUs"] if wanted.nano_cpus else []
        reserves = f"Each task reserves {listed(amounts)}" if amounts else ""
        return Cause(ProblemKind.NO_ROOM, "no node has room", sentences(reserves, said))
    return Cause(ProblemKind.NO_HOST, "no node is suitable", sentences(said))


def _image(task: Task, stored: StoredCause) -> Cause:
    own, *mounted = image_names(task.service_spec)
    image = stored.subject if stored.detail and stored.subject in mounted else own
    registry = (
        image_registry(task.service_spec) if image == own else parse_reference(image).domain
    )
    detail = stored.detail if stored.detail and stored.subject == image else task.status.err
    name = without_digest(image)
    if detail.startswith("unauthorized"):
        reason = sentences(
            f"The image {name} cannot be pulled: {detail.partition(';')[0]}",
            "The password may have expired or been changed",
        )
        summary = f"registry {registry} refuses the password"
        return Cause(ProblemKind.REGISTRY_LOGIN, summary, reason, registry)
    is_denied = "access denied" in detail
    state = "is missing or needs a login" if is_denied else "is missing"
    if detail.startswith(f"registry {registry} "):
        state = "is missing and cannot be pulled"
    if "manifest unknown" in detail:
        detail = f"registry {registry} has no such tag{''.join(detail.partition(';')[1:])}"
    reason = sentences(capitalized(detail.replace("'docker login'", "a login")))
    return Cause(ProblemKind.IMAGE_MISSING, f"image {name} {state}", reason, name, is_denied)


def _secret_files(task: Task) -> dict[str, str]:
    """Map the task's secret file names to secret names."""
    secrets = task.spec.container_spec.secrets if task.spec.container_spec else ()
    return {
        reference.file.name.rpartition("/")[2]: reference.secret_name
        for reference in secrets
        if reference.file
    }


def _not_started(task: Task) -> Cause:
    reason = sentences(f"A task could not start: {trouble_of(task)}")
    if secret := parse_cause(task.status.err).find(Why.BAD_SECRET):
        name = secret.subject
        return Cause(ProblemKind.WRONG_SECRET, f"secret {name} is unusable", reason, name)
    return Cause(ProblemKind.CANNOT_START, "its tasks cannot start", reason)


def _secret(task: Task, output: TaskOutput) -> Cause | None:
    """Guess from the last log lines whether a secret is wrong or missing."""
    files, ended = _secret_files(task), f"The program {trouble_of(task)}"
    for line in reversed(output.logs[-_LAST_WORDS:]):
        path = _SECRET_FILE.search(line)
        if path and path[1] not in files and _UNREADABLE.search(line):
            has = f"The service has only {listed(files)}" if files else "The service has none"
            reason = sentences(f"{ended} after it looked for the secret {path[0]}", has)
            return Cause(ProblemKind.WRONG_SECRET, f"it lacks the secret {path[1]}", reason)
        if files and _REFUSED.search(line):
            names = [name for file, name in files.items() if file in line] or [*files.values()]
            summary = f"secret {' or '.join(names)} seems to be wrong"
            reason = sentences(f"{ended} after it wrote: {line}")
            return Cause(ProblemKind.WRONG_SECRET, summary, reason, names[0])
    return None


def _exit(task: Task, failures: int) -> Cause:
    trouble, stored = trouble_of(task), parse_cause(task.status.err)
    has_status = stored.kind in (Why.EXITED, Why.EXITED_BECAUSE)
    has_status |= task.status.state is TaskState.COMPLETE
    ended = f"The program {trouble}" if has_status else f"The last {trouble}"
    if stored.find(Why.OUT_OF_MEMORY):
        limit = memory_limit(task)
        bound = f"Its limit is {size(limit)}" if limit else "It has no limit: the host ran out"
        return Cause(
            ProblemKind.OUT_OF_MEMORY, "it runs out of memory", sentences(ended, bound)
        )
    code = task.status.container.exit_code if task.status.container else 0
    reason = sentences(ended, _EXIT_CODES.get(code, ""))
    if failures > 1:
        summary = f"it keeps {'crashing' if task.status.err else 'exiting'}"
        return Cause(ProblemKind.CRASH_LOOP, summary, reason)
    summary = f"a task has {'crashed' if task.status.err else 'exited'}"
    return Cause(ProblemKind.TASK_FAILED, summary, reason)


def memory_limit(task: Task) -> int:
    """Return the task's memory limit, or 0 if it has none."""
    resources = task.spec.resources
    return resources.limits.memory_bytes if resources and resources.limits else 0
