"""The reason why an exec did not start, with any version of conmon."""

from pathlib import Path

from agent.runtime.oci.execution import failure_reason
from agent.runtime.oci.runc import Runc

# As runc 1.1 writes it.
LOGGED = (
    'time="2026-01-01T00:00:00Z" level=error msg="exec failed: unable to start container'
    ' process: exec: \\"nosuch\\": executable file not found in $PATH"\n'
)


def test_reason_falls_back_to_runc_log_if_conmon_has_none(tmp_path: Path) -> None:
    assert failure_reason("told", tmp_path) == "told"
    assert failure_reason("", tmp_path) == "conmon exited without an error message"
    (tmp_path / "runtime.log").write_text(LOGGED)
    failure = Runc(tmp_path).exec_failure(failure_reason("", tmp_path), {})
    assert failure.exit_code == 127
    assert str(failure) == (
        "OCI runtime exec failed: exec failed: unable to start container process: exec:"
        ' "nosuch": executable file not found in $PATH: unknown'
    )
