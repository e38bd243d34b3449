"""The first advice undoes the change that has broken a service, to a state that has worked."""

import asyncio
from pathlib import Path

import pytest

from tests.polling import until
from tests.simulation.advice.of_apps import service
from tests.simulation.advice.user import User, play

NEW_VALUE = "shoal env set NAME=VALUE --app shop"
_CALM, _MANY_CRASHES = 120, 500
"""After `_MANY_CRASHES` seconds, the store has no task of the version before."""


def picky(tag: int, **more: object) -> dict:
    return service(f"picky:{tag}", environment={"MODE": "${MODE:-good}"}, **more)


async def two_good_releases(user: User) -> None:
    for tag in (1, 2):
        await user.deploy(web=picky(tag))
        await asyncio.sleep(_CALM)


async def bad_variable(user: User) -> None:
    await two_good_releases(user)
    await user.type("shoal env set MODE=typo --app shop")


async def bad_variable_and_a_restart(user: User) -> None:
    await bad_variable(user)
    await user.type("shoal app restart shop/web")


async def bad_variable_and_then_a_release(user: User) -> None:
    await bad_variable(user)
    await asyncio.sleep(_CALM)
    await user.deploy(web=picky(3))
    await asyncio.sleep(_MANY_CRASHES)


async def good_variable_and_then_a_bad_release(user: User) -> None:
    await user.deploy(web=picky(1))
    await user.type("shoal env set MODE=fine --app shop")
    await asyncio.sleep(_CALM)
    await user.deploy(web=picky(1) | {"image": "later:1"})


async def bad_release_and_then_a_variable(user: User) -> None:
    await two_good_releases(user)
    await user.deploy(web=picky(1) | {"image": "later:1"})
    await asyncio.sleep(_CALM)
    await user.type("shoal env set MODE=fine --app shop")
    await asyncio.sleep(_MANY_CRASHES)


async def two_bad_releases(user: User) -> None:
    await two_good_releases(user)
    for tag, seconds in ((1, _CALM), (2, _MANY_CRASHES)):
        await user.deploy(web=service(f"later:{tag}"))
        await asyncio.sleep(seconds)


async def bad_release_that_was_replaced_before_its_crash(user: User) -> None:
    await two_good_releases(user)
    for tag in (1, 2):
        await user.deploy(web=service(f"later:{tag}"))


async def bad_release_and_then_one_of_another_service(user: User) -> None:
    await user.deploy(web=picky(1), other=service())
    await asyncio.sleep(_CALM)
    await user.deploy(web=service("later:1"))
    await user.deploy(other=service("good:2"), may_fail=True)


async def release_and_then_a_stopped_database(user: User) -> None:
    await user.deploy(web=picky(1, depends_on=["db"]), db=service())
    await user.deploy(web=service("later:1", depends_on=["db"]))
    await user.type("shoal app stop shop/db")


@pytest.mark.parametrize(
    ("history", "first"),
    [
        (bad_variable, NEW_VALUE),
        (bad_variable_and_a_restart, NEW_VALUE),
        (bad_variable_and_then_a_release, NEW_VALUE),
        (good_variable_and_then_a_bad_release, "shoal rollback shop 2"),
        (bad_release_and_then_a_variable, "shoal rollback shop 2"),
        (two_bad_releases, "shoal rollback shop 2"),
        (bad_release_that_was_replaced_before_its_crash, "shoal rollback shop 2"),
        (bad_release_and_then_one_of_another_service, "shoal rollback shop 1"),
        (release_and_then_a_stopped_database, "shoal app start shop/db"),
    ],
)
def test_first_advice_for_a_crash_loop(history, first: str, tmp_path: Path) -> None:
    async def script(user: User) -> None:
        async def loops() -> list:
            return [
                problem for problem in await user.problems() if problem.kind == "crash-loop"
            ]

        await history(user)
        (problem,) = await until(loops, bool, user.seconds, user.pause)
        commands = [action.command for action in problem.actions]
        assert commands[0] == first
        assert not any("rollback" in command for command in commands[1:])
        assert NEW_VALUE not in commands[1:]

    play(script, tmp_path)
