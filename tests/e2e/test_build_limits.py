"""Build input that is too large or too deeply nested is rejected with a clear error."""

from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.unit.agent.images.crafting import entry, tar

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(120)]

DEEP = "d/" * 1100


def test_excessive_arg_expansion_is_rejected(client: BuildKitClient, tmp_path: Path) -> None:
    lines = (f"ARG A={'x' * 1000}", *["ARG A=$A$A"] * 9, *["ARG B=x$A"] * 20, "FROM busybox")
    (tmp_path / "Dockerfile").write_text("\n".join(lines))
    assert "variables expand to more than 8 MiB" in client.build(tmp_path, "").stderr


def test_too_many_instructions_are_refused(client: BuildKitClient, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("ARG A\n" * 10_000 + "FROM busybox")
    assert "more than 10000 instructions" in client.build(tmp_path, "").stderr


def test_deeply_nested_context_is_refused(client: BuildKitClient, tmp_path: Path) -> None:
    """The archive does not list the directories, so the unpacker has to create them."""
    archive = tmp_path / "context.tar"
    dockerfile = entry("Dockerfile", b"FROM scratch\nCOPY . /")
    archive.write_bytes(tar(dockerfile, entry(f"{DEEP}file", b"x")))
    with archive.open("rb") as content:
        done = client.run("env", "DOCKER_BUILDKIT=0", "docker", "build", "-", stdin=content)
    assert "directories are nested over 400 deep" in done.stderr


def test_deeply_nested_destination_is_refused(client: BuildKitClient, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(f"FROM scratch\nCOPY Dockerfile /{DEEP}")
    assert "a path is deeper than 200 directories" in client.build(tmp_path, "").stderr
