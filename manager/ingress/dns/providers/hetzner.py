"""The zones of Hetzner's Cloud API. A write only starts an action, which may fail later."""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from http import HTTPStatus
from itertools import groupby
from typing import Any, override

from hcloud import Client as CloudClient
from hcloud.zones import ZoneRecord, ZoneRRSet

from manager.ingress.dns.providers.api_session import ApiRefused, ApiSession
from manager.ingress.dns.providers.client import Client, Row
from manager.ingress.dns.zone_edits import Edit
from manager.ingress.dns.zone_jobs import ProviderFailed, ProviderUnavailable

_PAGE = 100
_RECORDS_AT_ONCE = _ACTIONS_AT_ONCE = 50
_POLL_SECONDS = 1.0
_ACTION_SECONDS = 120.0

_Request = Callable[[], Any]
"""Sends a write, and returns its action."""


class Hetzner(Client):
    """The actions of different names run at the same time, because each takes seconds."""

    @cached_property
    def _cloud(self) -> Any:
        endpoint = {"api_endpoint": self._access.server} if self._access.server else {}
        cloud = CloudClient(self._access.credential, **endpoint)
        cloud._client._session = ApiSession(self._timer)
        cloud.zones.max_per_page = _PAGE
        return cloud

    @cached_property
    def _zone(self) -> Any:
        try:
            return self._cloud.zones.get(self._access.zone)
        except ApiRefused as error:
            if error.status == HTTPStatus.NOT_FOUND:
                raise self._unknown_zone() from error
            raise

    @override
    def _rows(self) -> Iterable[Row]:
        return (
            Row(
                self._full_name(found.name), found.type, found.ttl or self._zone.ttl, each.value
            )
            for found in self._zone.get_rrset_all()
            for each in found.records
        )

    @override
    def _write(self, edits: Sequence[Edit]) -> None:
        for is_independent, run in groupby(edits, lambda edit: edit.is_independent):
            queues: defaultdict[str, deque[_Request]] = defaultdict(deque)
            for edit in run:
                queues[edit.name if is_independent else ""] += self._requests(edit)
            self._run(list(queues.values()))

    def _requests(self, edit: Edit) -> Iterator[_Request]:
        zones, label = self._cloud.zones, self._label(edit.name) or "@"
        rrset = ZoneRRSet(name=label, type=edit.kind, zone=self._zone)
        before = self._sets.get((edit.name, edit.kind))
        if edit.kind == "TXT":  # single values, so that those of another writer stay
            for records in self._chunks(edit, edit.added):
                yield partial(
                    zones.add_rrset_records, rrset, records, None if before else self.ttl
                )
            for records in self._chunks(edit, edit.removed):
                yield partial(zones.remove_rrset_records, rrset, records)
        elif not edit.new:
            yield lambda: zones.delete_rrset(rrset).action
        elif not edit.old:
            create = partial(self._zone.create_rrset, name=label, type=edit.kind, ttl=self.ttl)
            yield lambda: create(records=self._records(edit, edit.new)).action
        else:
            if edit.added or edit.removed:
                yield partial(zones.set_rrset_records, rrset, self._records(edit, edit.new))
            if before is not None and before.ttl != self.ttl:
                yield partial(zones.change_rrset_ttl, rrset, self.ttl)

    def _records(self, edit: Edit, values: Sequence[str]) -> list[Any]:
        return [ZoneRecord(value=self._spelled(edit, value)) for value in values]

    def _chunks(self, edit: Edit, values: Sequence[str]) -> Iterator[list[Any]]:
        for start in range(0, len(values), _RECORDS_AT_ONCE):
            yield self._records(edit, values[start : start + _RECORDS_AT_ONCE])

    def _run(self, queues: list[deque[_Request]]) -> None:
        """Send a queue's next request once its last action has succeeded.

        A failure ends only its own queue, and is raised when the others have finished.
        """
        errors: list[str] = []
        while queues := [queue for queue in queues if queue]:
            running: dict[int, deque[_Request]] = {}
            for queue in queues:
                try:
                    running[self._start(queue.popleft(), running, errors).id] = queue
                except ApiRefused as error:
                    errors.append(str(error))
                    queue.clear()
            self._await(running, errors)
        if errors:
            raise ProviderFailed(errors[0])

    def _start(
        self, request: _Request, running: dict[int, deque[_Request]], errors: list[str]
    ) -> Any:
        try:
            return request()
        except ApiRefused as error:
            if not running or error.status not in (HTTPStatus.CONFLICT, HTTPStatus.LOCKED):
                raise
        self._await(running, errors)  # one of them may hold a lock
        return request()

    def _await(self, running: dict[int, deque[_Request]], errors: list[str]) -> None:
        """Remove each action when it ends. One that has failed empties its queue."""
        deadline = self._timer.now() + _ACTION_SECONDS
        while running:
            asked = list(running)[:_ACTIONS_AT_ONCE]
            query = {"id": asked, "per_page": _ACTIONS_AT_ONCE}
            actions = self._cloud.request("GET", "/zones/actions", params=query)["actions"]
            ended = [action for action in actions if action["status"] != "running"]
            for action in ended:
                queue = running.pop(action["id"])
                if action["status"] != "success":
                    errors.append(_failure(action))
                    queue.clear()
            if ended:
                deadline = self._timer.now() + _ACTION_SECONDS
            elif self._timer.now() > deadline:
                raise ProviderUnavailable(
                    f"its action {asked[0]} has not ended after {_ACTION_SECONDS:.0f} s"
                )
            if len(ended) < len(asked):
                self._timer.sleep(_POLL_SECONDS)


def _failure(action: dict[str, Any]) -> str:
    error = action["error"] or {"message": "no reason is given", "code": action["status"]}
    return f"its action failed: {error['message']} ({error['code']})"
