"""Which folders of other apps a client reports as gone."""

import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from shoal.cli.apps.deploy.renamed_folder import naming_earlier_app, with_missing_folders
from shoal.cli.apps.project_folder import ProjectFolder
from shoal.cli.compose.project import ProjectOptions
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.apps.other_folders import OtherFolder
from shoal.model.apps.records import ProjectOrigin
from shoal.model.errors import InvalidArgument, Unavailable


async def test_folder_that_the_user_may_not_read_is_not_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone, private, stat = str(tmp_path / "gone"), str(tmp_path / "private"), os.stat

    def refusing(path, **options):  # permissions do not stop root
        if path == private:
            raise PermissionError
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", refusing)
    others = [
        OtherFolder(app="old", origin=ProjectOrigin(directory=folder))
        for folder in (str(tmp_path), gone, private, "\0")
    ]
    client = SimpleNamespace(get=AsyncMock(return_value=others))
    project = SimpleNamespace(is_review=False, name="shop")
    request = await with_missing_folders(client, project, DeployRequest(document={}))
    assert request.missing_folders == (gone,)


@pytest.mark.parametrize("failure", [Unavailable("no quorum"), TimeoutError()])
async def test_refusal_stays_as_it_is_if_the_folders_cannot_be_listed(
    tmp_path: Path, failure: Exception
) -> None:
    (tmp_path / "compose.yaml").write_text("name: shop")
    folder = ProjectFolder(ProjectOptions(directory=tmp_path, environment={}))
    client = SimpleNamespace(get=AsyncMock(side_effect=failure))
    with pytest.raises(InvalidArgument, match=r"^no secret$"):
        async with naming_earlier_app(client, folder):
            raise InvalidArgument("no secret")
    client.get.assert_awaited_once()
