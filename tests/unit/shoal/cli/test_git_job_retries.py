"""A job repeats its deploy while a node that has just failed still counts as ready."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from shoal.cli.compose.checkout import Checkout
from shoal.cli.git_job import deploy
from shoal.model.errors import ClusterError
from shoal.model.git.jobs import DeployCommit, Deployed, Remote

SILENT = "cannot build web: node m1 did not report whose image busybox:latest is: try again"
DEPLOYED = Deployed(changed=True, summary="")


@pytest.mark.parametrize(
    ("errors", "runs", "is_temporary"),
    [([SILENT], 2, None), ([SILENT] * 3, 3, True), (["exit code: 1"], 1, False)],
)
async def test_only_a_silent_node_makes_the_job_repeat(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, errors, runs, is_temporary
) -> None:
    run = AsyncMock(side_effect=[*(deploy._failure(ClusterError(e)) for e in errors), DEPLOYED])
    monkeypatch.setattr(deploy._Job, "run", run)
    monkeypatch.setattr(deploy, "_PAUSES", (0, 0))
    monkeypatch.setattr(deploy, "check_out", AsyncMock(return_value=Checkout(tmp_path)))
    monkeypatch.setattr(deploy, "file_objects", AsyncMock(return_value={}))
    work = DeployCommit(app="shop", branch="main", commit="0" * 40, token="", request_id="1")
    result = await deploy.fetch_and_deploy(Remote(url="git@a:b"), work, tmp_path, print)
    assert (run.await_count, getattr(result, "is_temporary", None)) == (runs, is_temporary)
