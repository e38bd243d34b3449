"""The exercise in CONTRIBUTING.md works: its test fails as shown, and passes with its diff."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from manager.apps.rollout.reporting import results

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "CONTRIBUTING.md").read_text()


def block(language: str) -> str:
    (text,) = re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    return text


def shown_test() -> Callable[[], None]:
    names: dict = {}
    exec(block("python"), names)
    (test,) = (value for name, value in names.items() if name.startswith("test_"))
    return test


def use_code(monkeypatch, *, with_diff: bool) -> None:
    """Run `result_of` with or without the shown diff.

    The reader runs these tests too, in `make check`, after applying the diff.
    """
    _, header, _, *lines = block("diff").splitlines(keepends=True)
    before = "".join(line[1:] for line in lines if not line.startswith("+"))
    after = "".join(line[1:] for line in lines if not line.startswith("-"))
    source = (ROOT / header.removeprefix("+++ b/").strip()).read_text().replace(after, before)
    if source.count(before) != 1:
        pytest.fail("the diff in CONTRIBUTING.md no longer fits the code; update its exercise")
    names: dict = {}
    exec(source.replace(before, after) if with_diff else source, names)
    monkeypatch.setattr(results.result_of, "__code__", names["result_of"].__code__)


def test_shown_test_fails_with_the_shown_summary(monkeypatch):
    use_code(monkeypatch, with_diff=False)
    expected, actual = re.findall(r"^E +[-+] (.*)$", block("text"), re.MULTILINE)
    with pytest.raises(AssertionError) as failure:
        shown_test()()
    assert f'"{expected}"' in block("python")
    assert failure.traceback[-1].locals["verdict"].summary == actual


def test_shown_test_passes_with_the_shown_diff(monkeypatch):
    use_code(monkeypatch, with_diff=True)
    shown_test()()


def test_table_names_existing_members_of_the_app_cluster():
    source = (ROOT / "tests/unit/manager/apps/app_cluster.py").read_text()
    for name in set(re.findall(r"\bshop\.(\w+)", PAGE)):
        assert re.search(rf"def {name}[(\[]|self\.{name}\b", source), name
