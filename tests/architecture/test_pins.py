"""The pins agree with pyproject.toml, with each other, and with what the tests run on."""

import ast
import re
import subprocess
import sys
import tomllib
from email import message_from_bytes
from importlib import metadata
from itertools import chain

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from shoal.cli.distribution import interpreter
from shoal.cli.distribution.lock import LOCK, LockError, parse_lock, required_names, select_pins
from shoal.common.host.own_files import ROOT, own_metadata, source_digest
from shoal.model.api.packages import ARCHITECTURES
from shoal.model.ingress.traefik_source import OFFICIAL_IMAGE, OLDEST_VERSION
from tests.e2e.manual.readme import SERVER_COMMANDS
from tests.runner.extended import PARTS

TEXT = (ROOT / LOCK).read_text()
PINS = parse_lock(TEXT)
SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text())
EXTRAS = SETTINGS["project"]["optional-dependencies"]


def applicable(lines):
    requirements = map(Requirement, lines)
    return [r for r in requirements if r.marker is None or r.marker.evaluate({"extra": ""})]


def versions(pins):
    locked = applicable(pin.requirement for pin in pins)
    return {library.name: str(library.specifier).removeprefix("==") for library in locked}


def test_lock_has_hashes_and_no_index():
    assert [pin.name for pin in PINS if not pin.hashes or "==" not in pin.requirement] == []
    assert not re.search(r"://|^-", TEXT, re.MULTILINE)


def test_lock_satisfies_pyproject():
    locked = versions(PINS)
    wanted = applicable(chain(SETTINGS["project"]["dependencies"], *EXTRAS.values()))
    select_pins(PINS, [canonicalize_name(library.name) for library in wanted])
    unmet = [r for r in wanted if locked[canonicalize_name(r.name)] not in r.specifier]
    assert unmet == [], "run `scripts/pins lock`"
    assert set(SETTINGS["build-system"]["requires"]) == set(EXTRAS["checkout"])


def test_tests_run_on_exactly_the_libraries_of_the_package():
    installed, pending = {}, applicable(SETTINGS["project"]["dependencies"])
    while pending:
        name = canonicalize_name(pending.pop().name)
        installed[name] = metadata.version(name)
        pending += applicable(metadata.requires(name) or ())
    shipped = select_pins(PINS, required_names(message_from_bytes(own_metadata())))
    assert installed == versions(shipped), "run `scripts/install --venv`"


def test_unlocked_library_is_reported_with_the_remedy():
    with pytest.raises(LockError, match="lacks flask: run `scripts/pins lock`"):
        select_pins(PINS, ["aiohttp", "flask"])


def test_lock_with_crlf_gives_the_same_pins():
    assert parse_lock(TEXT.replace("\n", "\r\n")) == PINS


def test_lock_is_part_of_the_source_digest(tmp_path):
    (tmp_path / LOCK).parent.mkdir(parents=True)
    for package in (tmp_path / LOCK).parents[:3]:
        (package / "__init__.py").touch()
    (tmp_path / LOCK).write_text("aiohttp==1")
    before = source_digest(tmp_path)
    (tmp_path / LOCK).write_text("aiohttp==2")
    assert source_digest(tmp_path) != before


def test_each_architecture_has_the_python_that_the_project_requires():
    assert (ROOT / ".python-version").read_text() == f"{interpreter.PYTHON}\n"
    assert SETTINGS["project"]["requires-python"] == f">={interpreter.PYTHON}"
    pins = interpreter.read_pins(ROOT / interpreter.PINS)
    for architecture in ARCHITECTURES:
        parts = {pin.name: pin.version for pin in pins if pin.architecture == architecture}
        assert parts.keys() == {"python", "openssl", "libexpat", "libmpdec"}
        assert parts["python"].startswith(f"{interpreter.PYTHON}.")


def test_traefik_image_is_exact_and_of_the_tested_minor_version():
    series = "{}.{}".format(*OLDEST_VERSION)
    assert re.fullmatch(rf"traefik:v{series}\.\d+@sha256:[0-9a-f]{{64}}", OFFICIAL_IMAGE)
    assert f'"traefik-{series}.' in (ROOT / "scripts/pinning/programs.json").read_text()


def test_workflow_runs_every_part_of_the_extended_tier():
    _, _, matrix = (ROOT / ".github/workflows/ci.yml").read_text().partition("part: [")
    assert matrix.partition("]")[0].replace(",", " ").split() == list(PARTS)


def errors_of(code, *flags):
    command = [sys.executable, *flags, "-c", code]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stderr


def test_installer_of_the_lock_needs_no_library():
    assert errors_of("import shoal.cli.distribution.install_locked", "-S") == ""


def test_aiohttp_without_its_private_buffer_is_refused_at_import():
    assert "first input of exec and attach" in errors_of(
        "from aiohttp import web; del web.RequestHandler._message_tail\n"
        "import shoal.common.engine_http.client_connection"
    )


def test_build_with_an_older_python_names_the_readmes_command():
    ast.parse((ROOT / "scripts/build_backend.py").read_text(), feature_version=(3, 9))
    errors = errors_of("import sys; sys.version_info = (3, 14); import scripts.build_backend")
    assert SERVER_COMMANDS[0].partition("#")[0].strip() in errors
    assert f"needs Python {interpreter.PYTHON}" in errors


@pytest.mark.parametrize("module", ["shoal.cli.__main__", "scripts.build_backend"])
def test_windows_is_refused_with_a_pointer_to_wsl(module):
    errors = errors_of(f"import shutil, sys; sys.platform = 'win32'; import {module}")
    assert "inside WSL" in errors
    assert "Traceback" not in errors
