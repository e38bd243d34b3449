"""The stock clients of BuildKit's protocol: buildx and Compose."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

from tests.e2e.cluster import Cluster
from tests.tools import tool


class BuildKitClient:
    """Builds on one host. `config` is an empty directory that stands for `~/.docker`.

    Progress and errors go to `stderr`.
    """

    def __init__(self, cluster: Cluster, host: str, config: Path) -> None:
        self.config = config
        self._buildx = tool("docker-buildx")
        (config / "cli-plugins").mkdir()
        (config / "cli-plugins" / "docker-buildx").symlink_to(self._buildx)
        self.environment = {
            "PATH": os.environ["PATH"],
            "DOCKER_HOST": cluster.hosts[host]["docker_host"],
            "DOCKER_CONFIG": str(config),
            "BUILDKIT_PROGRESS": "plain",
            "COMPOSE_BAKE": "false",  # Compose 2 then builds by itself; Compose 5 cannot
        }

    def run(
        self, *command: str | Path, cwd: Path | None = None, stdin: IO[bytes] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run a program that talks to the host."""
        return subprocess.run(
            command,
            cwd=cwd,
            env=self.environment,
            stdin=stdin or subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def buildx(self, *words: str, cwd: Path | None = None) -> str:
        """Run a command of buildx that must succeed, and return all its output."""
        done = self.run(self._buildx, *words, cwd=cwd)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    def compose_build(self, file: Path) -> None:
        """Run `docker compose build`, which must succeed."""
        done = self.run(tool("docker-compose", "compose2"), "-f", file, "build")
        assert done.returncode == 0, done.stdout + done.stderr

    def build(
        self, context: Path | str, tag: str, *flags: str
    ) -> subprocess.CompletedProcess[str]:
        """Build a context; `tag` may be empty."""
        return self.run(*self._command(context, tag, *flags))

    def metadata(self, context: Path | str, tag: str, *flags: str) -> dict[str, Any]:
        """Build a context, which must succeed, and return what `--metadata-file` gets."""
        file = self.config / "metadata.json"
        done = self.build(context, tag, f"--metadata-file={file}", *flags)
        assert done.returncode == 0, done.stderr
        return dict(json.loads(file.read_text()))

    @contextmanager
    def running(
        self, context: Path | str, tag: str, *flags: str
    ) -> Iterator[subprocess.Popen[str]]:
        """Start a build; the client is killed at the end of the block."""
        with subprocess.Popen(
            self._command(context, tag, *flags),
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def _command(self, context: Path | str, tag: str, *flags: str) -> list[str | Path]:
        return [self._buildx, "build", *(("-t", tag) if tag else ()), *flags, context]


def cached_steps(progress: str) -> dict[str, bool]:
    """Return each RUN and COPY of a build's progress, and whether it was cached."""
    steps = re.findall(r"^(#\d+) \[.*?\] ((?:RUN|COPY) .*)", progress, re.MULTILINE)
    return {step: f"{number} CACHED" in progress for number, step in steps}
