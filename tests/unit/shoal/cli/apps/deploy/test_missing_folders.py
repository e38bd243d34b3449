"""Which folders of other apps a client reports as gone."""

import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from shoal.cli.apps.deploy.request import with_missing_folders
from shoal.model.api.apps.deploys import DeployRequest


async def test_folder_that_the_user_may_not_read_is_not_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone, private, stat = str(tmp_path / "gone"), str(tmp_path / "private"), os.stat

    def refusing(path, **options):  # permissions do not stop root
        if path == private:
            raise PermissionError
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", refusing)
    client = SimpleNamespace(get=AsyncMock(return_value=[str(tmp_path), gone, private, "\0"]))
    project = SimpleNamespace(is_review=False, name="shop")
    request = await with_missing_folders(client, project, DeployRequest(document={}))
    assert request.missing_folders == (gone,)
