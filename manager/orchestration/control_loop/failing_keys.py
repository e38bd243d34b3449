"""Retries keys whose decider raised an error, and shows the error to users.

One object that causes an error must not stop the rest of the cluster (`loop`). The leader's log
has the traceback. Users see a short message in a field of the object, if it has a suitable one.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import datetime, timedelta

import msgspec
import structlog
from msgspec.structs import replace

from manager.state.view import View
from shoal.common.aio.backoff import Backoff
from shoal.model.changes import Change, Group, Update
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import Task
from shoal.model.states import TaskState, UpdateState
from shoal.model.stored_causes import Why, parse_cause

_log = structlog.get_logger(__name__)

RETRY_BACKOFF = Backoff(first=1.0, cap=60.0)


class ErrorField(msgspec.Struct, frozen=True):
    """Where a decider's error is shown to users, such as a node's status message.

    Attributes:
        set_error: (view, key, message, now) -> the changes that write the message. An empty
            message removes an earlier error.
        keys_with_error: the keys whose objects show an error from an earlier leader.
    """

    set_error: Callable[[View, str, str, datetime], tuple[Group, ...]]
    keys_with_error: Callable[[View], Iterable[str]]


class _Failing(msgspec.Struct):
    delays: Iterator[float]
    retry_at: datetime | None


class FailingKeys:
    """Tracks the keys whose decider keeps raising errors, and their retry times."""

    def __init__(self) -> None:
        self._failing: dict[tuple[int, str], _Failing] = {}

    def __contains__(self, of: tuple[int, str]) -> bool:
        return of in self._failing

    def add_earlier(self, position: int, key: str) -> None:
        """Add a key that failed under an earlier leader."""
        self._failing[position, key] = _Failing(RETRY_BACKOFF.without_jitter(), None)

    def record_failure(self, position: int, key: str, now: datetime) -> datetime | None:
        """Record a failure. Return the retry time; None if a retry is already scheduled."""
        found = self._failing.setdefault(
            (position, key), _Failing(RETRY_BACKOFF.without_jitter(), None)
        )
        if found.retry_at is not None and found.retry_at > now:
            return None
        found.retry_at = now + timedelta(seconds=next(found.delays))
        return found.retry_at

    def remove(self, position: int, key: str) -> bool:
        """Clear a key after a success. Return whether it had been failing."""
        return self._failing.pop((position, key), None) is not None


def error_message(row: str, error: Exception) -> str:
    """Return the message for users.

    >>> error_message("update", ValueError("7 is no port"))
    "internal error in update: ValueError('7 is no port'); it is tried again"
    """
    return Why.DECIDER_FAILED(row, repr(error)).text


def show_error(
    error_field: ErrorField, view: View, key: str, message: str, now: datetime
) -> tuple[Group, ...]:
    """Return the changes that show the error; none if computing them fails too."""
    try:
        return error_field.set_error(view, key, message, now)
    except Exception as error:  # noqa: BLE001 - one object's error must not stop others
        _log.error("cannot store the error of a decider", key=key, exc_info=error)
        return ()


def _set_nothing(view: View, key: str, message: str, now: datetime) -> tuple[Group, ...]:
    del view, key, message, now
    return ()


def _no_keys(view: View) -> Iterable[str]:
    del view
    return ()


NO_ERROR_FIELD = ErrorField(_set_nothing, _no_keys)


def _group(*changes: Change) -> tuple[Group, ...]:
    return (Group(changes, "error of its decider"),) if changes else ()


def _differs(present: str, message: str) -> bool:
    return present != message if message else _is_error(present)


def _is_error(message: str) -> bool:
    return parse_cause(message).kind is Why.DECIDER_FAILED


# -- services: the message of the update status


_NORMAL_MESSAGES = {
    UpdateState.UPDATING: "update in progress",
    UpdateState.ROLLBACK_STARTED: "rollback in progress",
}


def _set_update_message(view: View, key: str, message: str, now: datetime) -> tuple[Group, ...]:
    service = view.service(ServiceID(key))
    status = service.update_status if service is not None else None
    if service is None or status is None or not _differs(status.message, message):
        return ()
    status = replace(status, message=message or _NORMAL_MESSAGES.get(status.state, ""))
    return _group(Update(replace(service, update_status=status, updated_at=now)))


def _services_with_error(view: View) -> Iterable[str]:
    for service in view.services():
        status = service.update_status
        if status is not None and _is_error(status.message):
            yield service.id


UPDATE_MESSAGE = ErrorField(_set_update_message, _services_with_error)


# -- nodes: the node's message


def _set_node_message(view: View, key: str, message: str, now: datetime) -> tuple[Group, ...]:
    node = view.node(NodeID(key))
    if node is None or not _differs(node.message, message):
        return ()
    return _group(Update(replace(node, message=message, updated_at=now)))


def _nodes_with_error(view: View) -> Iterable[str]:
    return [node.id for node in view.nodes() if _is_error(node.message)]


NODE_MESSAGE = ErrorField(_set_node_message, _nodes_with_error)


# -- new tasks: the error in the task's status, until the next step replaces it


def _set_new_task_error(task: Task, message: str, now: datetime) -> Iterable[Change]:
    if task.status.state is not TaskState.NEW or not _differs(task.status.err, message):
        return
    status = replace(task.status, timestamp=now, message=message, err=message)
    yield Update(replace(task, status=status, updated_at=now))


def _set_new_tasks_error(
    view: View, key: str, message: str, now: datetime
) -> tuple[Group, ...]:
    return tuple(
        group
        for task in view.tasks_of_service(ServiceID(key))
        for group in _group(*_set_new_task_error(task, message, now))
    )


def _set_task_error(view: View, key: str, message: str, now: datetime) -> tuple[Group, ...]:
    task = view.task(TaskID(key))
    return _group(*_set_new_task_error(task, message, now)) if task is not None else ()


NEW_TASKS_ERROR = ErrorField(_set_new_tasks_error, _no_keys)
TASK_ERROR = ErrorField(_set_task_error, _no_keys)
