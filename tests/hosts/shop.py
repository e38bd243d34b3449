"""The app that each kind of host builds, serves and backs up, and the checks that all share."""

import json
import platform
import shutil
from pathlib import Path

import pytest

from tests.machine.emulated import Machine
from tests.systems import host_versions
from tests.systems.laptop import Laptop
from tests.systems.scratch_system import Shell

EMULATED_HOST = [
    pytest.mark.root,
    pytest.mark.slow,
    pytest.mark.timeout(Machine.patience),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="needs Debian's amd64 programs"),
]
DOMAIN = "shop.example.com"
PAGE = "built here"
_DOCKERFILE = f"""FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /www/data && echo {PAGE} >/www/index.html
EXPOSE 80
CMD ["httpd", "-f", "-h", "/www"]
"""
_COMPOSE = """
services:
  web:
    build: .
    ports: ["8080:80"]
    volumes: ["data:/www/data"]
    stop_signal: SIGKILL
volumes:
  data:
"""
_APP = ("--app", "shop")


class Shop:
    """A project on the laptop. Its image has the static busybox of the root `system`."""

    def __init__(self, laptop: Laptop, system: Path, directory: Path) -> None:
        self._laptop = laptop
        self.compose_file = directory / "shop/compose.yaml"
        self.compose_file.parent.mkdir()
        self.compose_file.write_text(_COMPOSE)
        self.compose_file.with_name("Dockerfile").write_text(_DOCKERFILE)
        shutil.copy(system / "bin/busybox", self.compose_file.parent)

    def deploy(self, *flags: str) -> str:
        return self._laptop.shoal("deploy", "-f", self.compose_file, *flags)

    def write_note(self, text: str) -> None:
        """Write to the volume. The app serves the text as /data/note."""
        self._laptop.shoal("exec", *_APP, "web", "sh", "-c", f"echo {text} >/www/data/note")

    def schedule_backups(self) -> None:
        """Back up the cluster and the volume to a directory of the manager."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("SHOAL_BACKUP_PASSPHRASE", "a passphrase for the shop")
            self._laptop.shoal(
                "backup", "schedule", "@yearly", "--to", "/srv/backups", "--volumes"
            )

    def restore(self) -> None:
        assert "Restored shop." in self._laptop.shoal("app", "restore", *_APP, "--yes")


def print_versions(host: Shell, capsys: pytest.CaptureFixture[str]) -> str:
    """Print what the host runs, also if the test passes, and return that text."""
    versions = host.run(host_versions.SCRIPT)
    with capsys.disabled():
        print(f"\n{versions}")  # noqa: T201
    return versions


def doctor_complaints(host: Shell) -> list[dict[str, str]]:
    """Return the findings of `shoal doctor` that are not ok. Its self-test must have run."""
    findings = json.loads(host.run("shoal doctor --json </dev/null || true"))["findings"]
    assert any(finding["subject"] == "self-test" for finding in findings)
    complaints = (finding for finding in findings if finding["level"] != "ok")
    # Whether the runtimes of a distribution have known escapes is not up to Shoal.
    return [found for found in complaints if "container escapes" not in found["says"]]
