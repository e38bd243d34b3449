"""A second command meets a first one: the later one wins, and both exit statuses are true."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from itertools import product

import pytest
from msgspec.structs import replace

from tests.simulation.lifecycle.owner import Owner
from tests.simulation.lifecycle.project import (
    API,
    APP,
    COMPLETED,
    DATABASE,
    DOMAIN,
    HEALTHY,
    MIGRATION,
    WEB,
    changed,
    released,
    with_backend,
)
from tests.simulation.lifecycle.run import History, play
from tests.simulation.lifecycle.story import AFTERWARDS, NEW_LEADER, Command, Story
from tests.simulation.world import Size

SERVERS = ("web", "api", "db")
_SHOP = with_backend({"web": replace(WEB, stop=4)}, "web", "api", replace(API, start=2, stop=3))
_SHOP = with_backend(_SHOP, "api", "db", replace(DATABASE, start=3))
FIRST = {
    **changed(_SHOP, "api", depends_on={"db": HEALTHY, "migrate": COMPLETED}),
    "migrate": replace(MIGRATION, start=0, work=0.5),
}
SECOND = released(FIRST, "web")
THIRD = released(released(SECOND, "web"), "migrate")

COMMANDS: dict[str, Callable[[Owner], Awaitable[Command]]] = {
    "deploy": lambda owner: owner.deploy(THIRD),
    "rollback": Owner.rollback,
    "env set": lambda owner: owner.set_variable("api", len(owner.story.commands)),
    "start": Owner.start,
    "stop": Owner.stop,
    "restart": Owner.restart,
    "restore": Owner.restore,
    "rm": Owner.remove,
}
ON_STOPPED_APP = {
    "start": Owner.start,
    "starting deploy": lambda owner: owner.deploy(SECOND),
}
"""These first commands find the app stopped."""
DELAYS = (0.3, 2.5, 6.0)
STARTING = ("deploy", "rollback", "start", "restart")
REFUSED = {
    "restore": {"deploy", "rollback", "env set", "start", "restart", "restore", "rm"},
    "rm": set(COMMANDS) - {"rm"},
    "deploy": {"env set", "restore"},
    "rollback": {"env set", "restore"},
    "env set": {"restore"},
}
"""The second commands that a first one may refuse."""
SHORT = {
    ("restore", "deploy", 0.3),
    ("restore", "env set", 2.5),
    ("restore", "deploy", 6.0),
    ("restore", "start", 6.0),
    ("deploy", "restore", 0.3),
    ("stop", "start", 2.5),
    ("stop", "restart", 0.3),
    ("stop", "deploy", 2.5),
    ("start", "env set", 0.3),
    ("start", "stop", 2.5),
    ("starting deploy", "env set", 0.3),
    ("restart", "deploy", 0.3),
    ("rm", "start", 2.5),
}


def _cases() -> Iterator[object]:
    for case in product(COMMANDS | ON_STOPPED_APP, COMMANDS, DELAYS):
        yield pytest.param(*case, marks=() if case in SHORT else pytest.mark.slow)


@pytest.mark.parametrize(("first", "second", "delay"), list(_cases()))
def test_app_ends_as_the_later_command_says(first: str, second: str, delay: float) -> None:
    variables: list[str] = []

    async def script(owner: Owner) -> None:
        await owner.deploy(FIRST)
        if "restore" in (first, second):
            await owner.back_up()
        if "rollback" in (first, second) or first == "starting deploy":
            await owner.deploy(SECOND, "--no-canary")
        if first in ON_STOPPED_APP:
            await owner.stop()
        earlier = owner.meanwhile((COMMANDS | ON_STOPPED_APP)[first](owner))
        await asyncio.sleep(delay)
        await COMMANDS[second](owner)
        await earlier
        await asyncio.sleep(AFTERWARDS)
        (manager,) = owner.world.managers.values()
        if api := manager.memory.service_named(f"{APP}_api"):
            variables.extend(api.spec.task_template.container_spec.env)

    outcome = play(History(script, Size(1, 1)))
    faults = [*map(str, outcome.failures), *_faults(outcome.story, variables)]
    assert not faults, "\n".join((outcome.report(), *(f"FAULT: {text}" for text in faults)))


def _faults(story: Story, variables: list[str]) -> Iterator[str]:
    first, second = story.commands[-2:]
    if second.exit_code != 0:
        if second.verb not in REFUSED.get(first.verb, ()) and not story.meets_removal(second):
            yield f"the later `{second}` fails: {second.result}"
        if first.exit_code != 0:
            yield f"both commands fail: {first.result}"
    for command in (first, second):
        if command.exit_code == 0:
            yield from _untrue_success(story, command)
    accepted = [
        command for command in story.commands if command is first or not command.exit_code
    ]
    yield from _wrong_end(story, accepted)
    if settings := [c for c in (first, second) if c.verb == "env set" and c.exit_code == 0]:
        wanted = f"STORED={story.commands.index(settings[-1])}"
        if variables and wanted not in variables:
            yield f"api lacks {wanted}"


def _running(story: Story, at: float) -> set[str]:
    return {run.service for run in story.runs if run.runs_at(at)}


def _untrue_success(story: Story, command: Command) -> Iterator[str]:
    running = _running(story, command.ended)
    if command.verb in ("stop", "rm") and running:
        yield f"`{command}` exited with 0 while {sorted(running)} ran"
    is_last = command is story.commands[-1]
    if command.verb in STARTING and is_last and not running.issuperset(SERVERS):
        yield f"`{command}` exited with 0 while only {sorted(running)} ran"
    started = {run.service for run in story.runs if command.began < run.began < command.ended}
    if command.verb == "restart" and not started.issuperset(SERVERS):
        yield f"`{command}` exited with 0, and has restarted only {sorted(started)}"


def _wrong_end(story: Story, accepted: list[Command]) -> Iterator[str]:
    """The app is whole or stopped, as if the accepted commands had run one after the other."""
    deciding = [command for command in accepted if command.verb in (*STARTING, "stop", "rm")]
    running, last = _running(story, story.ended), accepted[-1]
    if running != (set(SERVERS) if deciding[-1].verb in STARTING else set()):
        yield f"after `{deciding[-1]}`, {sorted(running)} run"
    replies = story.replies(DOMAIN, story.ended - AFTERWARDS, story.ended)
    if running and not (replies and all(reply.is_ok for reply in replies)):
        yield f"the site gives {replies[-1:]}"
    release = [command for command in accepted if command.verb in ("deploy", "rollback")][-1]
    webs = {run.program.release for run in story.runs_of("web") if run.runs_at(story.ended)}
    file = release.file or FIRST  # a rollback that a setting has joined names no version
    if running and release.exit_code == 0 and webs != {file["web"].release}:
        yield f"after `{release}`, web has the releases {sorted(webs)}"
    schema = story.volumes[-1].schema_at(story.ended)
    if last.verb == "deploy" and schema < last.file["migrate"].release:
        yield f"after `{last}`, the data has schema {schema}"


@pytest.mark.parametrize("verb", ["stop", "start", "restart"])
def test_leader_finishes_a_command_whose_client_and_manager_are_lost(verb: str) -> None:
    async def script(owner: Owner) -> None:
        await owner.deploy(FIRST)
        if verb == "start":
            await owner.stop()
        client = owner.meanwhile(COMMANDS[verb](owner))
        await asyncio.sleep(2)
        client.cancel()
        await owner.suffer(NEW_LEADER, "", 3)
        await asyncio.sleep(50)

    outcome = play(History(script, Size(1, 1)))
    story, report = outcome.story, outcome.report()
    started = [run.service for run in story.runs if run.began > story.commands[-1].began]
    assert started == ([] if verb == "stop" else ["db", "api", "web"]), report
    assert _running(story, story.ended) == (set() if verb == "stop" else set(SERVERS)), report
