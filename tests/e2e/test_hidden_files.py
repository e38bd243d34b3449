"""A deploy warns when a volume hides the new image's code, and its advice works."""

import json
from typing import Any

import pytest

from tests.e2e.test_project_binds import APP, Folder, folder, service
from tests.project_files import write_files

__all__ = ["folder"]

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(400)]

_DOCKERFILE = "FROM busybox\nCOPY src /www\nCOPY db /db\n"


def deploy(folder: Folder, text: str, *volumes: str, **declared: Any) -> str:
    web = service("db:/db", *volumes, build=".")
    del web["image"], web["pull_policy"]
    services = {"web": web, "proxy": service(*volumes)}
    document = {"name": APP, "services": services, "volumes": {"db": {}, **declared}}
    files = {"src/index.php": text, "src/same.php": "0", "db/PG_VERSION": text}
    write_files(folder.path, {"compose.yaml": json.dumps(document), "Dockerfile": _DOCKERFILE})
    write_files(folder.path, files)
    return folder.shoal("deploy")


def test_deploy_warns_of_code_that_a_volume_hides(folder: Folder) -> None:
    assert "warning" not in deploy(folder, "1", "code:/www", code={})
    *rest, last = deploy(folder, "2", "code:/www", code={}).splitlines()
    assert last.startswith(f"warning: service web: volume {APP}_code hides files")
    assert "in /www (index.php)" in last
    assert "into the image of proxy too" in last
    assert "warning" not in "".join(rest)
    assert folder.run("cat /www/index.php") == "1"

    assert "hides" not in deploy(folder, "3", "code:/www", code={"name": f"{APP}_code3"})
    assert folder.run("cat /www/index.php") == "3"
    assert "hides" not in deploy(folder, "4")
    assert folder.run("cat /www/index.php") == "4"
