"""A deploy's build output, which ends up in CI logs, does not show the project's values."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from shoal.cli.apps.deploy import builds
from shoal.cli.build.events import BuildFailed, Output
from shoal.cli.compose.project import Project
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.settings import ProjectVariables

PRINTED = "stored-1234 dotenv-1234 shell-1234 https://me:guess@npm.test on db.example.com"
SHOWN = "${STORED} ${MAPS} ${NPM_TOKEN} https://me:xxxxx@npm.test on db.example.com"


def test_output_and_error_of_a_failed_build_are_masked(monkeypatch) -> None:
    async def failing(_client, _project, _names, report, **_):
        report("web", Output(number=1, text=PRINTED))
        raise BuildFailed("web", PRINTED, [PRINTED])

    monkeypatch.setattr(builds, "build_services", failing)
    used = {"MAPS": "dotenv-1234", "DB": "db.example.com"}
    project = Project(
        name="shop",
        directory=Path("/shop"),
        document={"services": {"web": {}}},
        environment={"NPM_TOKEN": "shell-1234"},
        written=WrittenProject(merged=(), texts={}, variables=used),
        variables=ProjectVariables(stored={"STORED": "stored-1234"}),
    )
    display = Mock()
    build = builds.build_images(Mock(), project, ["web"], display, no_cache=False, pull=False)
    with pytest.raises(BuildFailed) as raised:
        asyncio.run(build)
    assert str(raised.value).endswith(SHOWN)
    assert raised.value.last_lines == (SHOWN,)
    display.output.assert_called_once_with("web", SHOWN)
