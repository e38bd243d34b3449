"""Runs all cases of `dockerfile_cases` through the BuildKit protocol."""

import hashlib
import json
import subprocess
import sys
import tarfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.e2e.dockerfile_cases import (
    COMMANDS,
    COPIES,
    DOCUMENTS,
    REFUSALS,
    REMOTE,
    REMOTE_REFUSALS,
    SETTINGS,
    VARIABLES,
    Case,
)

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

_FILES = {
    "a.txt": "a",
    "b.txt": "b",
    "c.md": "c",
    "tool.sh": "x",
    "!odd": "o",
    "with blank": "blank",
    "deep/one.txt": "one",
    "deep/two.md": "two",
    "deep/er/three.txt": "three",
    "packed/p": "p",
}

_REPOSITORY = """
git init -q work; cd work; git config user.name a; git config user.email a@b
mkdir sub; touch sub/old; git add .; git commit -qm a; git tag v1; touch new; git add .
git commit -qm b; git clone -q --bare . ../x.git; cd ../x.git; git update-server-info
export GIT_COMMITTER_DATE=2024-01-01T00:00Z; git rev-parse --short v1
cd ../work; printf 'FROM busybox\\nCOPY . /git\\n' > sub/Dockerfile; git add .; git commit -qm c
echo '{"target": {"default": {"context": "sub", "tags": ["cases:baked"]}}}' > docker-bake.json
git add .; git commit -qm d; git push -q ../x.git HEAD:app; git -C ../x.git update-server-info
"""


@pytest.fixture
def context(tmp_path: Path) -> Path:
    """The files that the cases refer to, without a Dockerfile."""
    root = tmp_path / "context"
    for name, content in _FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
    (root / "tool.sh").chmod(0o700)
    (root / "link").symlink_to("a.txt")
    with tarfile.open(root / "packed.tar.gz", "w:gz") as packed:
        packed.add(root / "packed", "packed")
    (root / ".dockerignore").write_text("packed\nDockerfile\n.dockerignore\n")
    return root


def look(host: Cluster, image: str, cases: Sequence[Case]) -> None:
    """Run each case's check in the image, and compare with the expected output."""
    script = "\n".join(f"({case.look}); echo ---" for case in cases)
    seen = host.docker("m1", "run", "--rm", "--entrypoint", "", image, "sh", "-c", script)
    found = [output.strip() for output in seen.split("---")][: len(cases)]
    assert dict(zip([case.dockerfile for case in cases], found, strict=True)) == {
        case.dockerfile: case.found for case in cases
    }


def build(client: BuildKitClient, context: Path, name: str, text: str, *flags: str) -> str:
    """Build a Dockerfile and return the progress.

    It is outside the context, so that several can be built at once.
    """
    file = context.parent / f"{name}.Dockerfile"
    file.write_text(text)
    done = client.build(context, f"cases:{name}", f"--file={file}", *flags)
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_copy_add_and_heredocs_create_expected_files(
    host: Cluster, client: BuildKitClient, context: Path
) -> None:
    def build_part(part: int) -> None:
        cases = [*COPIES, *DOCUMENTS][part::3]
        steps = "\n".join(case.dockerfile for case in cases)
        other = "FROM busybox AS other\nCOPY <<EOF /made.txt\nother\nEOF"
        build(client, context, f"files{part}", f"{other}\nFROM busybox\n{steps}")
        look(host, f"cases:files{part}", cases)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(build_part, range(3)))


def test_run_and_config_instructions_take_effect(
    host: Cluster, client: BuildKitClient, context: Path
) -> None:
    steps = [case.dockerfile for case in COMMANDS]
    lines = ["# syntax=docker/dockerfile:1.7-labs", "FROM busybox AS scripted"]
    lines += ["RUN <<EOF\n#!/bin/sh\ntouch /dev/pipes.made\nEOF", "FROM busybox", *steps]
    lines += [line for line, _, _ in SETTINGS]
    progress = build(client, context, "commands", "\n".join(lines))
    assert "WARN: MultipleInstructionsDisallowed: a later CMD" in progress
    look(host, "cases:commands", COMMANDS)
    config = json.loads(host.docker("m1", "inspect", "cases:commands"))[0]["Config"]
    assert {key: config[key] for _, key, _ in SETTINGS} == {
        key: value for _, key, value in SETTINGS
    }


def test_build_args_and_variables_are_expanded(
    host: Cluster, client: BuildKitClient, context: Path
) -> None:
    lines = ["ARG one=1", "ARG outside=$one-2", "FROM --platform=$BUILDPLATFORM busybox"]
    lines += [case.dockerfile for case in VARIABLES]
    flags = ("--build-arg=given=from the client", "--platform=linux/arm64")
    build(client, context, "variables", "\n".join(lines), *flags)
    look(host, "cases:variables", VARIABLES)


def refusals(
    client: BuildKitClient, context: Path, cases: Sequence[tuple[str, str]]
) -> dict[str, str]:
    """Build Dockerfiles that must fail; return those with an unexpected error."""

    def refusal(number: int) -> str:
        file = context.parent / f"{number}.Dockerfile"
        file.write_text(cases[number][0])
        done = client.build(context, "cases:refused", f"--file={file}")
        return "built" if done.returncode == 0 else done.stderr

    with ThreadPoolExecutor(4) as pool:
        said = list(pool.map(refusal, range(len(cases))))
    return {text: s for (text, part), s in zip(cases, said, strict=True) if part not in s}


def test_invalid_dockerfiles_fail_with_expected_errors(
    client: BuildKitClient, context: Path
) -> None:
    assert refusals(client, context, REFUSALS) == {}


@pytest.fixture
def server(host: Cluster, context: Path) -> Iterator[dict[str, str]]:
    """A web server on the host's loopback, with files and a Git repository."""
    make = ["sh", "-ec", _REPOSITORY]
    made = subprocess.run(make, cwd=context, check=True, capture_output=True, text=True)
    commit = made.stdout.split()[-1]
    command = ["ip", "netns", "exec", host.hosts["m1"]["netns"], sys.executable, "-u"]
    command += ["-m", "http.server", "--bind", "127.0.0.1", "0"]
    with subprocess.Popen(
        command, cwd=context, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as process:
        assert process.stdout is not None
        port = process.stdout.readline().split()[5]
        digest = hashlib.sha256(b"a").hexdigest()
        yield {"url": f"http://127.0.0.1:{port}", "digest": digest, "commit": commit}
        process.kill()


def test_add_fetches_urls_and_git_repositories(
    host: Cluster, client: BuildKitClient, context: Path, server: dict[str, str]
) -> None:
    steps = "\n".join(case.dockerfile for case in REMOTE).format_map(server)
    build(client, context, "remote", f"FROM busybox\n{steps}")
    look(host, "cases:remote", REMOTE)
    cases = [
        (f"FROM busybox\n{text}".format_map(server), part.format_map(server))
        for text, part in REMOTE_REFUSALS
    ]
    assert refusals(client, context, cases) == {}


def test_git_repository_is_context_for_build_and_bake(
    host: Cluster, client: BuildKitClient, server: dict[str, str]
) -> None:
    url = f"{server['url']}/x.git"
    client.metadata(f"{url}?branch=app&subdir=sub", "cases:git")
    assert host.docker("m1", "run", "--rm", "cases:git", "ls", "/git") == "Dockerfile\nold"
    client.buildx("bake", "--no-cache", f"{url}#app")
    listing = ("stat", "-c", "%n %a %s %Y", "/git/Dockerfile", "/git/old")
    first, second = (
        host.docker("m1", "run", "--rm", image, *listing)
        for image in ("cases:git", "cases:baked")
    )
    assert first == second
