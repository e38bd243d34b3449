"""The progress of bind mounts stays short."""

import pytest

from shoal.cli.apps.deploy.file_rows import FileRows
from shoal.cli.apps.progress.display import PlainDisplay
from shoal.model.api.apps.deploys import Progress


def test_only_slow_and_uploaded_paths_get_their_own_rows(
    capsys: pytest.CaptureFixture[str],
) -> None:
    rows = FileRows(PlainDisplay())
    states = [("./slow", "Reading"), ("./slow", "Read"), ("./new", "Read")]
    states += [(f"./{number}", "Unchanged") for number in range(20)]
    for name, state in (*states, ("./new", "Uploaded")):
        rows.update(Progress(kind="files", name=name, state=state))
    rows.show_unchanged()
    assert capsys.readouterr().err.splitlines() == [
        " Files ./slow  Reading",
        " Files ./slow  Read",
        " Files ./new  Uploaded",
        " Files of 20 paths  Unchanged",
    ]
