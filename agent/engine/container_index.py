"""This host's containers by id and name. Names are reserved before creation to stay unique."""

import random
from collections.abc import Iterator

from agent.engine import names
from agent.engine.container import Container
from shoal.model.errors import Conflict, InvalidArgument, NotFound

_NAME_ATTEMPTS = 6


class Registry:
    """All containers of this host, found by id, name or id prefix as in Docker."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._containers: dict[str, Container] = {}
        self._names: dict[str, str] = {}
        self._of_tasks: dict[str, dict[str, Container]] = {}

    def __iter__(self) -> Iterator[Container]:
        return iter(list(self._containers.values()))

    def __len__(self) -> int:
        return len(self._containers)

    def get(self, container_id: str) -> Container | None:
        """Return the container with this full id."""
        return self._containers.get(container_id)

    def of_task(self, task: str) -> Container | None:
        """Return the container whose owner is this task."""
        return next(iter(self._of_tasks.get(task, {}).values()), None)

    def name_of(self, container_id: str) -> str:
        """Return the name of the container with this full id; empty if there is none."""
        found = self.get(container_id)
        return found.record.name if found is not None else ""

    def find_by_name(self, name: str) -> Container | None:
        """Return the container with this name."""
        return self._containers.get(self._names.get(name.removeprefix("/"), ""))

    def _find_by_link(self, name_or_id: str) -> Container | None:
        """Return the target of a link name such as `web/db`."""
        parent, _, alias = name_or_id.removeprefix("/").partition("/")
        other = self.find_by_name(parent) if alias else None
        links = other.record.links if other is not None else ()
        return next((self.get(link.container) for link in links if link.alias == alias), None)

    def find(self, name_or_id: str) -> Container:
        """Return the container with this id, name, link name or id prefix.

        Raises:
            NotFound: no container matches.
            InvalidArgument: the id prefix is ambiguous.
        """
        found = (
            self._containers.get(name_or_id)
            or self.find_by_name(name_or_id)
            or self._find_by_link(name_or_id)
        )
        if found is not None:
            return found
        matches = [
            c
            for key, c in self._containers.items()
            if name_or_id and key.startswith(name_or_id)
        ]
        if len(matches) > 1:
            raise InvalidArgument(f"multiple IDs found with provided prefix: {name_or_id}")
        if not matches:
            raise NotFound(f"No such container: {name_or_id}")
        return matches[0]

    def reserve(self, name: str, container_id: str) -> str:
        """Reserve and return a name, generated if empty; raise Conflict if it is taken."""
        if not name:
            name = self._generated_name()
        name = names.check(name)
        owner = self._names.get(name)
        if owner is not None:
            raise Conflict(
                f'Conflict. The container name "/{name}" is already in use by container'
                f' "{owner}". You have to remove (or rename) that container to be able to'
                " reuse that name."
            )
        self._names[name] = container_id
        return name

    def release(self, name: str, container_id: str) -> None:
        """Free a name, if this container has it."""
        if self._names.get(name) == container_id:
            del self._names[name]

    def add(self, container: Container) -> None:
        """Add a container, whose name is already reserved."""
        self._names[container.record.name] = container.id
        self._containers[container.id] = container
        if owner := container.record.owner:
            self._of_tasks.setdefault(owner, {})[container.id] = container

    def drop(self, container: Container) -> None:
        """Remove a container and free its name."""
        self._containers.pop(container.id, None)
        siblings = self._of_tasks.get(container.record.owner, {})
        if siblings.pop(container.id, None) and not siblings:
            del self._of_tasks[container.record.owner]
        self.release(container.record.name, container.id)

    def _generated_name(self) -> str:
        for attempt in range(_NAME_ATTEMPTS):
            name = names.generate(self._rng, attempt)
            if name not in self._names:
                return name
        return f"container_{self._rng.getrandbits(64):016x}"
