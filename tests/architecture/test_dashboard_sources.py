"""The dashboard's page is typed, small in its parts, and builds anywhere."""

import json
import re

from scripts import dashboard_types
from scripts.dashboard_bundle import WEB, run_script
from tests.architecture.test_sizes import MOST_LINES_OF_MODULE

SOURCES = {
    str(file.relative_to(WEB)): file.read_text()
    for file in (WEB / "src").rglob("*")
    if file.suffix in (".ts", ".tsx", ".css")
}


def sources_with(pattern: str) -> list[str]:
    return [name for name, text in SOURCES.items() if re.search(pattern, text)]


def test_types_are_right() -> None:
    run_script("types")
    assert sources_with(r"@ts-(ignore|nocheck)|(: |\bas |<)any[\[\])>;,]") == []


def test_wire_types_are_those_of_the_structs() -> None:
    stale = [file.name for file, text in dashboard_types.files() if file.read_text() != text]
    assert stale == [], "run `make dashboard`"


def test_no_text_becomes_markup_or_code() -> None:
    assert sources_with(r"[iI]nnerHTML|outerHTML|AdjacentHTML|\beval\(|new Function") == []


def test_files_are_short() -> None:
    assert [n for n, text in SOURCES.items() if text.count("\n") > MOST_LINES_OF_MODULE] == []


def test_libraries_are_locked_by_digest_and_come_from_the_users_registry() -> None:
    locked = json.loads((WEB / "package-lock.json").read_text())["packages"]
    del locked[""]
    assert [
        n for n, each in locked.items() if "resolved" in each or "integrity" not in each
    ] == []
    # npm leaves out the bundler's program for another processor if it cannot look it up.
    assert {f"node_modules/@esbuild/linux-{cpu}" for cpu in ("x64", "arm64")} <= locked.keys()
