"""The list of differences from Docker Compose agrees with the projects of `tests/compose`."""

import re
from pathlib import Path

from tests.compose.differences import PAGE, entries_of, listed

PROJECTS = Path(__file__).parents[1] / "compose"


def test_each_entry_names_an_existing_project():
    sources = "".join(file.read_text() for file in PROJECTS.glob("test_*.py"))
    names = re.findall(r"^def test_(\w+)\(project\)", sources, re.MULTILINE)
    assert len(names) == len(set(names))
    assert {entry.project for entry in listed()} <= set(names)
    assert len(listed()) == PAGE.read_text().count("<!--")


def test_each_item_has_a_reason_for_users_and_an_entry():
    for item in re.split(r"^- ", PAGE.read_text(), flags=re.MULTILINE)[1:]:
        assert re.match(r"\*\*.+\*\*.{20,}\n +<!-- seen in ", item), item


def test_entry_accepts_only_the_whole_difference_in_its_projects():
    own, shared = entries_of("<!-- seen in a: x: 1 => 2 -->\n<!-- seen in a and others: y -->")
    assert own.accepts("a", "x: 1 => 2")
    assert not own.accepts("a", "x: 1 => 20")
    assert not own.accepts("b", "x: 1 => 2")
    assert shared.accepts("b", "y")
