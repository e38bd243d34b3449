"""Each rule and each guarantee of the manual has a test, which `guarantees.toml` names."""

import ast
import re
import tomllib
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CONCEPTS = ROOT / "docs" / "concepts"
TESTS: dict[str, list[str]] = tomllib.loads(
    Path(__file__).with_name("guarantees.toml").read_text()
)
LIMITS = {"What Shoal does not guarantee", "Limits of the rules"}
"""The sections of `guarantees.md` that promise nothing."""


def sections(page: str) -> dict[str, list[str]]:
    """Return the lines of text under each of a page's second-level headings."""
    _, *parts = (CONCEPTS / page).read_text().split("\n## ")
    lines = ([line for line in part.splitlines() if line] for part in parts)
    return {title: body for title, *body in lines}


def first_sentence(item: str) -> str:
    """Return the first sentence of a list item, without its marker, links and emphasis."""
    text = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", item).replace("**", "")
    return re.split(r"(?<=\.) ", text.partition(" ")[2])[0]


def promises() -> list[str]:
    """Every line counts as a guarantee, so a paragraph cannot promise something untested."""
    rules = [line for line in sections("apps.md")["The rules"] if re.match(r"\d+\. ", line)]
    guarantees = [
        line
        for title, lines in sections("guarantees.md").items()
        if title not in LIMITS
        for line in lines
    ]
    return [first_sentence(item) for item in (*rules, *guarantees)]


@cache
def function_names(file: str) -> set[str]:
    functions = (ast.FunctionDef, ast.AsyncFunctionDef)
    nodes = ast.parse((ROOT / file).read_text()).body
    return {node.name for node in nodes if isinstance(node, functions)}


def is_test(test_id: str) -> bool:
    file, _, function = test_id.partition("::")
    return function.startswith("test_") and function in function_names(file)


def test_each_rule_and_guarantee_names_a_test() -> None:
    assert [promise for promise in promises() if not TESTS.get(promise)] == []


def test_each_entry_belongs_to_exactly_one_rule_or_guarantee() -> None:
    promised = promises()
    assert TESTS
    assert [entry for entry in TESTS if promised.count(entry) != 1] == []


def test_each_named_test_exists() -> None:
    assert [test for tests in TESTS.values() for test in tests if not is_test(test)] == []
