"""An app of 0.5.0 keeps its modes and tasks, and can then change the options of a volume."""

import json
import os
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.test_changed_volume_options import bind
from tests.e2e.test_service_volumes import SLEEPER, inside, on
from tests.project_files import write_files
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(900)]


def test_mounts_change_only_when_the_project_asks(fifth: Version, tmp_path: Path) -> None:
    write_files(tmp_path, {"key": "key", "none": "", "old/name": "old", "new/name": "new"})
    os.chown(tmp_path / "key", 999, 999)
    (tmp_path / "key").chmod(0o600)
    with release_sandbox(fifth, 1, 1) as cluster:
        cluster.load("busybox-latest")
        run = partial(inside, cluster, "w1", "shop_db")

        def deploy(device: str, *secrets: object) -> str:
            db = {"secrets": ["key", *secrets], "volumes": ["data:/data"]}
            document = {
                "services": {"db": SLEEPER | on("node.hostname==w1") | db},
                "secrets": {"key": {"file": "key"}, "none": {"file": "none"}},
                "volumes": {"data": {"driver_opts": bind(tmp_path / device)}},
            }
            (file := tmp_path / "compose.yaml").write_text(json.dumps(document))
            words = ("deploy", "--yes", "--name=shop", "-f", str(file))
            return shoal(cluster, "m1", *words)

        deploy("old")
        containers = cluster.containers()
        upgrade_directly(cluster)
        said = deploy("old")
        assert "No changes" in said
        assert 'set `uid: "999", gid: "999", mode: 0600`' in said
        assert cluster.containers() == containers
        added = ("none", {"source": "key", "target": "/key"})
        deploy("old", *added)
        modes = run("stat -c %a:%u:%s /run/secrets/key /key /run/secrets/none").split()
        assert modes == ["444:0:3", "600:999:3", "444:0:0"]

        deploy("new", *added)
        assert run("cat /data/name") == "new"
        shoal(cluster, "m1", "app", "rm", "shop", "--volumes", "--yes")
        assert [(tmp_path / name / "name").read_text() for name in ("old", "new")] == [
            "old",
            "new",
        ]
