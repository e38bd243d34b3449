"""The manual matches the product: settings, labels, commands, flags, files and links."""

import re
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

from scripts.reference import commands as cli_reference

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = (ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted(DOCS.rglob("*.md")))
MANUAL = [page for page in PAGES if page.parent != DOCS / "design"]
_LINK = re.compile(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)")
_FILE = re.compile(r"`((?:agent|manager|shoal|tests|scripts|deploy|docs)/[\w./-]*\w)[`:]")
_FLAG = re.compile(r"\s(--[a-z][a-z0-9-]*)")
_COMMAND_GROUPS = {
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
    "secret",
    "config",
}


def faults_by_page(pages, find) -> dict[str, list[str]]:
    return {str(page.relative_to(ROOT)): found for page in pages if (found := [*find(page)])}


def test_index_links_to_every_page() -> None:
    index = DOCS / "README.md"
    linked = {DOCS / target for target, _ in _LINK.findall(index.read_text())}
    pages = {page for page in MANUAL if DOCS in page.parents and page.parent != DOCS / "adr"}
    assert pages - linked == {index}


def test_links_and_file_paths_exist() -> None:
    assert faults_by_page(PAGES, missing_targets) == {}


def missing_targets(page: Path):
    text = page.read_text()
    missing = [file for file in _FILE.findall(text) if not (ROOT / file).exists()]
    for target, anchor in _LINK.findall(text):
        linked = (page.parent / target).resolve() if target else page
        if not linked.exists() or (anchor and anchor not in anchors(linked.read_text())):
            missing.append(f"{target}#{anchor}")
    return missing


def anchors(text: str) -> set[str]:
    """Return a page's own anchors, and those that GitHub generates for its headings."""
    titles = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    generated = {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}
    return generated | set(re.findall(r'<a id="([^"]+)">', text))


def commands(page: Path, program: str) -> list[str]:
    """Return the program's commands in inline code, code blocks and console sessions."""
    text = re.sub(r"\\\n", " ", page.read_text())
    start = r"`|^ {3,4}|^\w*\$ |^"
    end = r"`|\s{2,}#|\s\||\s&&|$"
    return re.findall(rf"(?:{start})({program} [^`|\n]+?)(?:{end})", text, re.MULTILINE)


@pytest.mark.skipif(shutil.which("docker") is None, reason="the docker CLI is not installed")
def test_docker_commands_use_existing_flags() -> None:
    assert faults_by_page(MANUAL, unknown_docker_flags) == {}


def unknown_docker_flags(page: Path):
    for command in commands(page, "docker"):
        own_part, _, _ = command.partition("$(")
        words = own_part.split()[1:]
        # The flags after `docker run IMAGE` belong to the container's program.
        if not words or words[0] == "run" or "..." in command:
            continue
        depth = 2 if words[0] in _COMMAND_GROUPS else 1
        known = docker_help(*words[:depth])
        yield from (f"{f} in {command}" for f in _FLAG.findall(own_part) if f not in known)


@cache
def docker_help(*words: str) -> str:
    """Return a docker command's help text, plus the global flags that the manual uses."""
    command = ["docker", *words, "--help"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return f"{done.stdout} --host --tlsverify"


def test_shoal_commands_use_existing_flags() -> None:
    assert faults_by_page(MANUAL, unknown_shoal_flags) == {}


def unknown_shoal_flags(page: Path):
    reference = cli_reference.PAGE.read_text()
    sections = {text.split()[0]: text for text in reference.split("\n## shoal ")[1:]}
    for command in commands(page, "shoal"):
        own_part, _, _ = command.partition(" -- ")
        verb = own_part.split()[1]
        if verb not in sections or verb == "exec":  # its last arguments are another program's
            continue
        known = {*re.findall(r"--[a-z0-9-]+", sections[verb]), "--context", "--help"}
        yield from (f"{f} in {command}" for f in _FLAG.findall(own_part) if f not in known)
