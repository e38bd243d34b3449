"""A user who reads `shoal status`, and follows a problem's first advice as it is printed.

The table in `tests/simulation/advice` and `tests/e2e/test_first_advice.py` use it.
"""

import asyncio
import json
import re
import shlex
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from types import FunctionType
from typing import Any, NamedTuple

import msgspec

from shoal.cli.apps.status import Status
from shoal.model.api.problems import Action, ComposeEdit, Problem, ProblemKind
from tests.polling import until

_PLACEHOLDER = re.compile(r"\b[A-Z]{3,}\b")
_ROLLBACK = "shoal rollback "


@dataclass(frozen=True)
class Row:
    """A problem, and what its reader knows that the advice cannot.

    Attributes:
        prefix: the start of the problem's ID.
        first: a part of the first advice.
        words: the values of placeholders, and of Compose keys that the advice leaves open.
            "" has the keys that correct a service if the advice names none, or the whole
            project if the advice is only prose.
        stdin: the input of the commands.
        size: of the cluster, if the test lets a row choose it.
        person: why only a person can act. `cause` then returns what that person does.
    """

    cause: FunctionType
    kind: ProblemKind
    prefix: str
    first: str
    words: Mapping[str, Any] = field(default_factory=dict)
    stdin: str = ""
    size: Any = None
    person: str = ""

    @property
    def name(self) -> str:
        return self.cause.__name__


class Table(list[Row]):
    def row(self, kind: ProblemKind, prefix: str, first: str, **more: Any):
        """Add a row for the decorated function, which causes the problem."""
        return lambda cause: self.append(Row(cause, kind, prefix, first, **more))


class Done(NamedTuple):
    status: int
    output: str


def commands_of(line: str, words: Mapping[str, Any]) -> list[list[str]]:
    """Split a printed line into its commands, and fill in the placeholders."""
    filled = _PLACEHOLDER.sub(lambda found: words.get(found[0], found[0]), line)
    return [shlex.split(command) for command in filled.split(" && ")]


class Reader(ABC):
    """The owner of one app, in the directory of its project."""

    seconds, pause, time_to_return = 180.0, 4.0, 5.0

    def __init__(self, app: str, directory: Path) -> None:
        self.app = app
        self.directory = directory
        self.project: dict[str, Any] = {"name": app, "services": {}}

    @abstractmethod
    async def run(self, words: Sequence[str], stdin: str = "") -> Done:
        """Run one command in the project's directory."""

    async def type(self, line: str, stdin: str = "", *, may_fail: bool = False) -> str:
        return await self._run_all(commands_of(line, {}), stdin, may_fail=may_fail)

    async def _run_all(self, commands: list[list[str]], stdin: str, *, may_fail=False) -> str:
        output = ""
        for words in commands:
            done = await self.run(words, stdin)
            assert may_fail or not done.status, f"{shlex.join(words)}: {done.output}"
            output += done.output
        return output

    async def deploy(self, *flags: str, may_fail: bool = False, **services: Any) -> str:
        """Put these services into the Compose file, and deploy it."""
        self.project["services"] |= json.loads(json.dumps(services))
        (self.directory / "compose.yaml").write_text(json.dumps(self.project))
        return await self.type(shlex.join(("shoal", "deploy", *flags)), may_fail=may_fail)

    async def problems(self) -> Sequence[Problem]:
        output = await self.type("shoal status --json", may_fail=True)
        assert output.startswith("{"), output
        return msgspec.json.decode(output, type=Status).problems

    def is_own(self, problem: Problem) -> bool:
        return any(name.startswith(f"{self.app}_") for name in problem.services)

    async def play(self, row: Row) -> None:
        """Cause the row's problem, follow its first advice, and see it end for good."""
        act = await row.cause(self)
        problem, printed = await self._read(row)
        assert row.first in printed[0], printed
        action = problem.actions[0]
        command = printed[0].removeprefix(f"{action.label}: ") if action.command else ""
        if row.person:
            await self.leave_to_person(problem, act)
        if command and (not row.person or self.can_run(command)):
            await self.follow(action, commands_of(command, row.words), row.stdin)
        for edit in action.edits:
            of_service = f"services.{edit.service}.{edit.key}".rstrip(".")
            of_job = f"`{edit.key}` of " * bool(edit.key) + f"the job `{edit.service}`"
            assert of_service in " ".join(printed) or of_job in " ".join(printed)
            _apply(edit, self.project["services"][edit.service], row.words)
        if is_prose := not (command or action.edits or row.person):
            self.project |= row.words[""]
        if action.edits or is_prose:
            await self.deploy()
        await self._await_end(problem)
        # With the data, it finishes the user's own rollback, and no deploy undoes the fix.
        if command.startswith(_ROLLBACK) and "--with-data" not in command:
            assert "brings" in " ".join(printed), "it must say that a deploy undoes it"
            await self._check_harmless_twice(command)
        elif self.project["services"]:
            await self.deploy()
        await asyncio.sleep(self.time_to_return)
        assert not (left := self._remains(problem, await self.problems())), left

    async def ignore(self, row: Row) -> None:
        """Cause the row's problem, and see it outlast the time that `play` gives the advice."""
        await row.cause(self)
        problem, _ = await self._read(row)
        await asyncio.sleep(self.seconds)
        assert self._remains(problem, await self.problems())

    async def follow(self, action: Action, commands: list[list[str]], stdin: str) -> None:
        await self._run_all(commands, stdin)

    def can_run(self, command: str) -> bool:
        return True

    async def leave_to_person(self, problem: Problem, act: Any) -> None:
        raise NotImplementedError

    async def _check_harmless_twice(self, command: str) -> None:
        before = await self.type(f"shoal history {self.app} --json")
        await self.type(command)
        assert await self.type(f"shoal history {self.app} --json") == before

    async def _read(self, row: Row) -> tuple[Problem, list[str]]:
        """Wait for the problem. Return it with the printed lines of its first advice."""
        seen: list[Problem] = []

        async def look() -> tuple[Problem, list[str]] | None:
            seen[:] = await self.problems()
            for one in seen:
                if one.kind is row.kind and one.id.startswith(row.prefix.format(app=self.app)):
                    text = await self.type("shoal status", may_fail=True)
                    if printed := _first_advice(text, one):
                        return one, printed
            return None

        return await until(look, bool, self.seconds, self.pause, details=lambda: str(seen))

    def _remains(self, problem: Problem, problems: Sequence[Problem]) -> list[Problem]:
        """The problem must not just change its ID, or leave the app with another one."""
        return [
            one
            for one in problems
            if one.id == problem.id
            or self.is_own(one)
            or (one.kind is problem.kind and self.app in set(one.apps) & set(problem.apps))
        ]

    async def _await_end(self, problem: Problem) -> None:
        async def look() -> list[Problem]:
            return self._remains(problem, await self.problems())

        await until(look, lambda left: not left, self.seconds, self.pause)


def _first_advice(text: str, problem: Problem) -> list[str]:
    """Return the lines of the first advice; none if the problem has changed meanwhile."""
    shown = re.search(
        rf"^\w+: {re.escape(problem.title)}\n  .*\n(?:    \|.*\n)*(  \S.*\n(?:    .*\n)*)",
        text,
        re.MULTILINE,
    )
    return [line.strip() for line in shown[1].splitlines()] if shown else []


def _apply(edit: ComposeEdit, service: dict[str, Any], words: Mapping[str, Any]) -> None:
    if not edit.key:
        service |= words[""]
        return
    *path, key = edit.key.split(".")
    parent = reduce(lambda node, name: node.setdefault(name, {}), path, service)
    if edit.old or edit.adds:
        items = parent.setdefault(key, [])
        if edit.old:
            items.remove(edit.old)
        items += filter(None, [edit.value])
    else:
        parent[key] = edit.value or words[edit.key]
