"""`shoal env ls` and `shoal secret ls` name the removed values that services still have."""

import argparse

import pytest

from shoal.cli.settings import env, secret
from shoal.model.api.apps.settings import Setting, SettingsList
from shoal.model.errors import NotFound
from tests.builders import START

REMOVED = Setting(name="KEY", pending=("web", "jobs"), updated_at=START)
NOTE = "KEY was removed, but is still in web, jobs: run `shoal env apply --app shop`"


class Manager:
    def __init__(self, **lists: tuple[Setting, ...]) -> None:
        self._listed = SettingsList(**lists)

    async def get(self, *_, **__):
        return self._listed


def flags(name: str = "") -> argparse.Namespace:
    env.add_arguments(parser := argparse.ArgumentParser())
    return parser.parse_args(["ls", "--app", "shop", name])


@pytest.mark.parametrize(
    ("command", "field"), [(env, "removed_variables"), (secret, "removed_secrets")]
)
async def test_list_names_the_services_that_have_a_removed_value(capsys, command, field):
    await command._list(Manager(**{field: (REMOVED,)}), flags())
    printed = capsys.readouterr()
    assert NOTE in printed.err
    assert "KEY" not in printed.out  # `shoal env import` reads the table


async def test_error_for_one_removed_variable_names_its_services() -> None:
    with pytest.raises(NotFound, match=NOTE):
        await env._list(Manager(removed_variables=(REMOVED,)), flags("KEY"))
