"""Which other apps a client reports as moved to its folder."""

import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from shoal.cli.apps.deploy.renamed_folder import naming_earlier_app, with_moved_apps
from shoal.cli.apps.project_folder import ProjectFolder
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.apps.other_folders import OtherFolder, files_digest
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.records import ProjectOrigin
from shoal.model.errors import InvalidArgument, Unavailable


async def test_app_has_moved_only_if_it_has_the_same_files_and_its_folder_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone, private, stat = str(tmp_path / "gone"), str(tmp_path / "private"), os.stat

    def refusing(path, **options):  # permissions do not stop root
        if path == private:
            raise PermissionError
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", refusing)
    folders = {"here": str(tmp_path), "gone": gone, "private": private, "invalid": "\0"}
    others = [
        OtherFolder(app=app, origin=ProjectOrigin(directory=folder), has_same_files=True)
        for app, folder in folders.items()
    ]
    others.append(OtherFolder(app="different", origin=ProjectOrigin(directory=gone)))
    client = SimpleNamespace(get=AsyncMock(return_value=others))
    project = SimpleNamespace(is_review=False, name="shop")
    written = WrittenProject(merged=("a.yaml",), texts={"a.yaml": "# a", "included.yaml": ""})
    request = DeployRequest(document={}, written=written)
    assert (await with_moved_apps(client, project, request)).moved_from == ("gone",)
    assert client.get.await_args.kwargs["query"] == {"files": files_digest(["# a"])}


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
