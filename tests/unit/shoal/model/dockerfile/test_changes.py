"""`--change` applies instructions in order, and only those that change no files."""

import pytest

from shoal.model.container import ContainerConfig
from shoal.model.dockerfile.changes import apply_changes
from shoal.model.errors import InvalidArgument

BEFORE = ContainerConfig(cmd=("old",), env=("PATH=/bin",), working_dir="/srv")


def test_changes_are_applied_in_order() -> None:
    changes = ["CMD a", "ENV X=/1 PATH=$PATH:/x", "workdir $X", "# none", "ENTRYPOINT \\\n b"]
    after = apply_changes(BEFORE, changes)
    assert (after.working_dir, after.cmd) == ("/1", ("/bin/sh", "-c", "a"))
    assert (after.entrypoint, after.env) == (("/bin/sh", "-c", "b"), ("PATH=/bin:/x", "X=/1"))
    assert apply_changes(BEFORE, []) == apply_changes(BEFORE, [" "]) == BEFORE
    assert apply_changes(BEFORE, ['ENTRYPOINT ["b"]']).cmd is None


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("RUN make", "RUN is not a valid change command"),
        ("nonsense", "nonsense is not a valid change command"),
        ("EXPOSE http", "Invalid containerPort: http"),
    ],
)
def test_invalid_change_is_rejected(change: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        apply_changes(BEFORE, ["USER a", change])
