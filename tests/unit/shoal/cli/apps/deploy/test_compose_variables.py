"""A deploy names the COMPOSE_* variables that it ignores."""

import pytest

from shoal.cli.apps.deploy.compose_variables import ignored_variables


@pytest.mark.parametrize(
    ("name", "on", "off"),
    [
        ("COMPOSE_REMOVE_ORPHANS", "1", "0"),
        ("COMPOSE_REMOVE_ORPHANS", "y", "yes"),  # as Compose reads them
        ("COMPOSE_COMPATIBILITY", "TRUE", ""),
        ("COMPOSE_PARALLEL_LIMIT", "1", "-1"),
    ],
)
def test_variable_is_named_only_while_it_is_on(name: str, on: str, off: str) -> None:
    (warning,) = ignored_variables({name: on}, removes_orphans=False)
    assert warning.startswith(f"{name} is ignored: ")
    assert not list(ignored_variables({name: off}, removes_orphans=False))


def test_flag_ends_the_warning_about_orphans() -> None:
    assert not list(ignored_variables({"COMPOSE_REMOVE_ORPHANS": "1"}, removes_orphans=True))
