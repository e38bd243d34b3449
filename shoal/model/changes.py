"""Changes to stored objects, the decisions that contain them, and the events that follow.

A decider returns a `Decision`, and only `manager.store.commit` writes. A decision's groups are
ordered, and the state is valid after each, so a commit may stop between groups but never within
one.
"""

from datetime import datetime
from functools import cached_property
from typing import NamedTuple

import msgspec

from shoal.model.ids import TaskID
from shoal.model.objects import StoredObject


class Create(msgspec.Struct, frozen=True, tag=True):
    """Create an object. Its key must not exist yet."""

    object: StoredObject


class Update(msgspec.Struct, frozen=True, tag=True):
    """Replace an object. `object.guard` is the revision that the decision was based on."""

    object: StoredObject


class Delete(msgspec.Struct, frozen=True, tag=True):
    """Delete an object, unless it has changed since `object.guard`."""

    object: StoredObject


Change = Create | Update | Delete


class Record(NamedTuple):
    """A raw key and value to store, such as an audit log entry."""

    key: bytes
    value: bytes


class Group(msgspec.Struct, frozen=True):
    """Changes that are written in one transaction, or not at all.

    Attributes:
        reason: why they are made, for the log.
        unchanged_objects: ids of objects that the changes depend on. If any has changed since
            it was read, nothing is written.
        unchanged_statuses: ids of tasks whose agents must not have reported anything new since.
        records: written with the changes.
    """

    changes: tuple[Change, ...]
    reason: str = ""
    unchanged_objects: tuple[str, ...] = ()
    unchanged_statuses: tuple[TaskID, ...] = ()
    records: tuple[Record, ...] = ()


class Failure(msgspec.Struct, frozen=True):
    """An object for which a decider failed, and the error."""

    object_id: str
    error: Exception


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """The changes to write now, and when to run the decider again without an event.

    `failures`: a decider that handles many objects under one key lists here those that failed.
    The rest is written, and the decider is called again after a delay.
    """

    groups: tuple[Group, ...] = ()
    wake_at: datetime | None = None
    failures: tuple[Failure, ...] = ()


NOTHING = Decision()


class Event(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """An object before and after a change. None means that it did not exist."""

    before: StoredObject | None = None
    after: StoredObject | None = None

    @cached_property  # each listener reads it several times
    def object(self) -> StoredObject:
        """The object after the change, or before it if it was deleted."""
        found = self.after if self.after is not None else self.before
        if found is None:
            raise ValueError("an event needs an object before or after the change")
        return found
