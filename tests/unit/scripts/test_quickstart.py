"""How the quickstart and its preflight fail. `tests/hosts/test_fresh.py` runs them for real."""

import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[3] / "scripts"


def write_script(path, body):
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


def run_failing(script, **options):
    done = subprocess.run([script], capture_output=True, text=True, **options)
    assert done.returncode == 1, done
    return done


@pytest.fixture
def checkout(tmp_path):
    scripts = tmp_path / "my shoal/scripts"
    scripts.mkdir(parents=True)
    shutil.copy(SCRIPTS / "quickstart", scripts)
    write_script(scripts / "preflight", "true")
    return scripts.parent


def test_preflight_prints_a_line_for_each_missing_thing(tmp_path):
    write_script(tmp_path / "uname", "echo Linux")
    write_script(tmp_path / "id", "echo 1000")
    apt, root = run_failing(SCRIPTS / "preflight", env={"PATH": tmp_path}).stdout.splitlines()
    assert apt.startswith("apt-get is missing: use Debian")
    assert root.endswith("with sudo")


def test_preflight_asks_only_for_linux_on_macos(tmp_path):
    write_script(tmp_path / "uname", "echo Darwin")
    [line] = run_failing(SCRIPTS / "preflight", env={"PATH": tmp_path}).stdout.splitlines()
    assert line.startswith("Linux is required, and this is Darwin")


def test_quickstart_installs_nothing_when_preflight_fails(checkout):
    write_script(checkout / "scripts/preflight", "echo root is required; exit 1")
    write_script(checkout / "scripts/install", "touch installed")
    assert "root is required" in run_failing(checkout / "scripts/quickstart").stderr
    assert [path.name for path in checkout.iterdir()] == ["scripts"]


def test_failed_installation_shows_the_end_of_its_log(checkout):
    write_script(checkout / "scripts/install", "seq 500; echo no space left >&2; exit 100")
    done = run_failing(checkout / "scripts/quickstart")
    log = checkout / "build/quickstart.log"
    assert "no space left" in done.stderr
    assert str(log) in done.stderr
    assert len((done.stdout + done.stderr).splitlines()) < 50
    assert len(log.read_text().splitlines()) == 501
    assert "\x1b" not in done.stdout


def test_installation_gets_sbin_and_the_usual_umask(checkout):
    write_script(checkout / "scripts/install", 'umask; echo "$PATH"; exit 1')
    done = run_failing(checkout / "scripts/quickstart", env={"PATH": "/usr/bin"}, umask=0o077)
    umask, path, _ = done.stderr.splitlines()
    assert umask == "0022"
    assert "/usr/sbin" in path.split(":")
