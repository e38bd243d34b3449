"""`shoal app restore` refuses flags that `--deploy` would ignore, before it connects."""

import pytest

from shoal.cli.__main__ import main


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--deploy --into copy", "keeps the app's name"),
        ("--deploy --volume data", "--skip-volume"),
        ("--deploy --lost", "cannot be used with"),
        ("--deploy --cancel", "cannot be used with"),
        ("--deploy --start-empty", "cannot be used with"),
        ("--skip-volume data", "need --deploy"),
        ("--from-cluster abc", "need --deploy"),
    ],
)
def test_restore_refuses_flags_that_do_not_go_together(flags, error, tmp_path, capsys) -> None:
    assert main(["app", "restore", "shop", "-H", f"unix://{tmp_path}/none", *flags.split()])
    assert error in capsys.readouterr().err
