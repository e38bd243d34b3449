"""The manual says what is there: settings, labels, commands with their flags, files, tests."""

import ast
import re
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

from shoal.common.host.config import HostConfig
from shoal.model import run_options, shoal_labels

ROOT = Path(__file__).resolve().parents[2]
PAGES = (ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md")))
MANUAL = [page for page in PAGES if page.parent != ROOT / "docs" / "design"]
_LINK = re.compile(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)")
_FILE = re.compile(r"`((?:agent|manager|shoal|tests|scripts|deploy|docs)/[\w./-]*\w)[`:]")
_COMMAND = re.compile(r"(?:`|^    )(docker [^`|]+?)(?:`|\s{2,}#|$)", re.MULTILINE)
_FLAG = re.compile(r"\s(--[a-z][a-z-]*)")
_GROUPS = {
    "service",
    "node",
    "swarm",
    "network",
    "image",
    "system",
    "stack",
    "context",
    "plugin",
    "volume",
}


def name(page: Path) -> str:
    return str(page.relative_to(ROOT))


def test_the_reference_has_every_setting_and_label() -> None:
    text = (ROOT / "docs" / "reference.md").read_text()
    settings = set(HostConfig.__struct_fields__) - {"address_guessed"}  # no setting of people
    labels = {*shoal_labels.OF_SERVICES, *shoal_labels.OF_PAYLOADS}
    assert [one for one in settings if f"`{one}`" not in text] == []
    assert [one for one in labels if f"`{one}" not in text] == []
    assert [one for one in run_options._FLAGS if f"`{one}`" not in text] == []


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_what_pages_name_is_there(page: Path) -> None:
    text = page.read_text()
    gone = [file for file in _FILE.findall(text) if not (ROOT / file).exists()]
    for target, anchor in _LINK.findall(text):
        found = (page.parent / target).resolve() if target else page
        if not found.exists() or (anchor and anchor not in anchors(found)):
            gone.append(f"{target}#{anchor}")
    assert gone == []


def anchors(page: Path) -> set[str]:
    """As GitHub makes them of headings."""
    titles = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def test_each_promise_has_its_test() -> None:
    text = (ROOT / "docs" / "promises.md").read_text()
    named = re.findall(r"`(tests/[\w/]+\.py)::(\w+)`", text)
    assert named
    for file, function in named:
        tree = ast.parse((ROOT / file).read_text())
        assert function in {getattr(node, "name", "") for node in tree.body}, (
            f"{file} {function}"
        )


@pytest.mark.skipif(shutil.which("docker") is None, reason="the docker CLI is not here")
@pytest.mark.parametrize("page", MANUAL, ids=name)
def test_the_docker_cli_knows_each_command(page: Path) -> None:
    for command in _COMMAND.findall(page.read_text()):
        asked, _, _ = command.partition("$(")
        words = asked.split()[1:]
        if not words or words[0] == "run" or "..." in command:  # what follows is a program's
            continue
        depth = 2 if words[0] in _GROUPS else 1
        told = usage(*words[:depth])
        assert [flag for flag in _FLAG.findall(asked) if flag not in told] == [], command


@cache
def usage(*words: str) -> str:
    """What the CLI says of a command, and the flags that all have."""
    command = ["docker", *words, "--help"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return f"{done.stdout} --host --tlsverify"
