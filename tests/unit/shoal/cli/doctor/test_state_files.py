"""Doctor and the agent agree on which container records are damaged."""

import pytest

from agent.disk.state_files import StateFiles
from agent.engine import records
from agent.engine.container import Directories
from agent.engine.damaged_records import load_containers
from shoal.cli.doctor.finding import CheckedHost
from shoal.cli.doctor.state_files import state_files
from shoal.common.host.config import HostConfig
from tests.containers import make_record

RECORD = make_record()
LINE = records.encode(RECORD)


@pytest.mark.parametrize(
    ("content", "is_damaged"),
    [
        pytest.param(LINE + LINE[:40], False, id="incomplete last line"),
        pytest.param(b"\0\0" + LINE, False, id="damaged earlier line"),
        pytest.param(LINE + LINE[:40] + bytes(8) + LINE[48:], True, id="damaged last line"),
        pytest.param(LINE.replace(b'"image_id"', b'"image_ie"'), True, id="lost field"),
        pytest.param(LINE.replace(RECORD.id.encode(), b"other"), True, id="other ID"),
    ],
)
def test_doctor_names_the_container_records_that_the_agent_rejects(
    tmp_path, content, is_damaged
):
    (directory := tmp_path / "containers" / RECORD.id).mkdir(parents=True)
    (directory / records.FILE_NAME).write_bytes(content)
    config = HostConfig(state=str(tmp_path), run=str(tmp_path / "run"))
    findings = list(state_files(CheckedHost(config=config)))
    directories = Directories(directory.parent, tmp_path, StateFiles(tmp_path / "unwritten"))
    ((_, container),) = load_containers(directories)
    assert bool(findings) == bool(container.damage) == is_damaged
