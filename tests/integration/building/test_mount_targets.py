"""Resolving mount targets in an image whose paths contain symlinks."""

from pathlib import Path

import pytest

from agent.build.builder.mount_targets import with_real_targets
from shoal.model.container import Mount
from shoal.model.errors import InvalidArgument


@pytest.fixture
def root(tmp_path: Path) -> Path:
    root = tmp_path / "image"
    (root / "run" / "lock").mkdir(parents=True)
    (root / "var").mkdir()
    (root / "var" / "run").symlink_to("/run")
    (root / "var" / "out").symlink_to("../../../..")
    (root / "file").touch()
    return root


@pytest.mark.parametrize(
    ("target", "found"),
    [
        ("/var/run/lock", "/run/lock"),
        ("/var/run/a/b", "/run/a/b"),
        ("/var/out/a", "/a"),
        ("/new", "/new"),
    ],
)
def test_links_are_followed_inside_the_image(root: Path, target: str, found: str) -> None:
    [mount] = with_real_targets(root, [Mount(type="tmpfs", target=target)])
    assert mount.target == found


@pytest.mark.parametrize(
    ("target", "is_file", "reason"),
    [
        ("/file", False, "a directory cannot be mounted at /file, which is a file"),
        ("/var/run", True, "a file cannot be mounted at /var/run, which is a directory"),
        ("/file/below", True, "nothing can be mounted at /file/below: Not a directory"),
    ],
)
def test_target_of_wrong_file_type_is_rejected(
    root: Path, target: str, is_file: bool, reason: str
) -> None:
    source = root / "file" if is_file else root
    with pytest.raises(InvalidArgument, match=reason):
        with_real_targets(root, [Mount(type="bind", source=str(source), target=target)])
