"""Tests for the files that `develop.watch` monitors and the deploys it triggers."""

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path

import pytest

from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.cli.watch.rules import watch_rules
from shoal.cli.watch.snapshots import changes_between, take_snapshot
from shoal.cli.watch.watcher import Deployment, Running, watch
from shoal.model.errors import InvalidArgument
from tests.project_files import project_of, write_files


def project_with(directory: Path, rules: str, service: str = "build: .") -> Project:
    text = f"services: {{web: {{{service}, develop: {{watch: [{rules}]}}}}}}"
    return project_of(directory, {"compose.yaml": text})


@pytest.mark.parametrize(
    ("rule", "sentence"),
    [
        ("", "nothing to watch"),
        ("{path: ., action: copy}", r"develop.watch\[0\]: `action` must be one of"),
        ("{action: restart}", "needs a `path`"),
        ("{path: '*.py', action: restart}", "put patterns into `include`"),
        ("{path: ., action: sync}", "needs a `target`"),
        ("{path: ., action: rebuild}", "needs a service with `build`"),
        ("{path: ., action: sync+exec, target: /a}", "exec.command"),
        ("{path: ., action: restart, ignored: a}", "unknown key ignored"),
    ],
)
def test_invalid_watch_rules_are_rejected(tmp_path: Path, rule: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        watch_rules(project_with(tmp_path, rule, "image: a"), ["web"])


@pytest.mark.parametrize(
    ("keys", "seen"),
    [
        ("path: src", ["a.py", "lib", "lib/b.py", "lib/c.txt"]),
        ("path: src, ignore: lib/", ["a.py"]),
        ("path: src, include: '**/*.py', ignore: a.py", ["lib", "lib/b.py"]),
        ("path: ., ignore: [src, '.*', '*.yaml']", ["Dockerfile"]),
        ("path: dist", ["out"]),
        ("path: src/a.py", [""]),
    ],
)
def test_path_include_and_ignore_select_watched_files(
    tmp_path: Path, keys: str, seen: list[str]
) -> None:
    names = ("a.py", ".a.py.swp", "x.log", ".git/HEAD", "lib/b.py", "lib/c.txt")
    write_files(tmp_path / "src", dict.fromkeys(names, ""))
    ignored = "src/*.log\ndist\nDockerfile"
    write_files(tmp_path, {".dockerignore": ignored, "dist/out": "", "Dockerfile": ""})
    (rule,) = watch_rules(project_with(tmp_path, f"{{action: rebuild, {keys}}}"), ["web"])
    assert list(rule.first) == seen


def test_deleting_last_included_file_keeps_its_directory(tmp_path: Path) -> None:
    write_files(tmp_path, {"lib/a.py": "", "lib/other": ""})
    project = project_with(tmp_path, "{path: ., action: sync, target: /, include: '**/*.py'}")
    (rule,) = watch_rules(project, ["web"])
    (tmp_path / "lib/a.py").unlink()
    now = take_snapshot(rule.path, rule.filters)
    assert changes_between(rule.first, now, rule.path) == (["lib/a.py"], [])


@pytest.mark.parametrize("action", ["rebuild", "restart"])
async def test_a_change_during_the_first_deploy_is_deployed(
    tmp_path: Path, action: str
) -> None:
    write_files(tmp_path, {"conf": "old"})
    service = "build: ., volumes: ['./conf:/conf:ro']"
    project = project_with(tmp_path, f"{{path: conf, action: {action}}}", service)
    rules = watch_rules(project, ["web"])
    write_files(tmp_path, {"conf": "newer"})
    deployed: asyncio.Queue[object] = asyncio.Queue()

    async def redeploy(changed: Project, services: Sequence[str]) -> None:
        deployed.put_nowait((changed.files, services))

    async def running(name: str) -> Running:
        return Running("image", {})

    client = Client("unused", str(tmp_path / "unused"))
    async with contextlib.aclosing(client), asyncio.TaskGroup() as group:
        task = group.create_task(
            watch(client, project, rules, Deployment(redeploy, running), print)
        )
        assert await deployed.get() == ({"./conf": b"newer"}, ["web"])
        task.cancel()


async def test_services_with_one_build_are_deployed_together(tmp_path: Path) -> None:
    develop = "develop: {watch: [{path: code, action: rebuild}]}"
    builds = {"a": ".", "b": ".", "c": ".", "other": "{context: ., target: other}"}
    services = ", ".join(f"{key}: {{build: {one}, {develop}}}" for key, one in builds.items())
    project = project_of(tmp_path, {"compose.yaml": f"services: {{{services}}}", "code": "old"})
    rules = watch_rules(project, builds)
    write_files(tmp_path, {"code": "newer"})
    deployed: asyncio.Queue[list[str]] = asyncio.Queue()

    async def redeploy(changed: Project, services: Sequence[str]) -> None:
        deployed.put_nowait(sorted(services))

    async def running(name: str) -> Running:
        return Running("image", {})

    client = Client("unused", str(tmp_path / "unused"))
    async with contextlib.aclosing(client), asyncio.TaskGroup() as group:
        task = group.create_task(
            watch(client, project, rules, Deployment(redeploy, running), print)
        )
        deploys = [await deployed.get(), await deployed.get()]
        task.cancel()
    assert sorted(deploys) == [["a", "b", "c"], ["other"]]


def test_bind_mounted_files_are_deployed_instead_of_synced(tmp_path: Path) -> None:
    text = """
        services:
          web: {build: ., volumes: ['./src:/app/src', './uploads:/uploads']}
          proxy:
            image: a
            volumes: ['./conf:/etc/conf:ro']
            develop:
              watch:
                - {path: conf, action: restart}
                - {path: conf/sites, action: sync, target: /etc/conf/sites}
                - {path: conf, action: sync, target: /elsewhere}
        """
    project = project_of(tmp_path, {"compose.yaml": text, "src/a.py": "", "conf/sites/a": ""})
    rules = watch_rules(project, ["web", "proxy"])
    assert [(rule.path.name, rule.action) for rule in rules] == [
        ("src", "rebuild"),
        ("conf", "rebuild"),
        ("sites", "rebuild"),
        ("conf", "sync"),
    ]
