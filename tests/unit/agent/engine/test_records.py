"""Container records on disk: the last complete one wins, from any agent version."""

import json
import resource
import signal
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest
from msgspec.structs import replace

from agent.engine import records
from agent.engine.records import Record, read
from agent.network.desired_state import Attachment, Endpoint, Interface, PortBinding
from shoal.common.linux.checked_reads import DamagedFile, read_checked
from tests.containers import make_record

RECORD = make_record()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    made = tmp_path / "all" / RECORD.id
    made.mkdir(parents=True)
    return made


def load(directory: Path) -> Record | None:
    """Return what the file itself has, without its spare copy."""
    try:
        return read_checked(directory / records.FILE_NAME, records.read)
    except FileNotFoundError, DamagedFile:
        return None


def test_newest_record_wins_and_file_stays_small(directory: Path) -> None:
    for count in range(500):
        records.save(directory, replace(RECORD, restart_count=count))
    assert load(directory) == replace(RECORD, restart_count=499)
    file = directory / records.FILE_NAME
    assert file.stat().st_size < 2 * records._MAX_FILE_SIZE
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_torn_write_falls_back_to_previous_record(directory: Path) -> None:
    records.save(directory, RECORD)
    whole = (directory / records.FILE_NAME).read_bytes()
    records.save(directory, replace(RECORD, name="other"))
    data = (directory / records.FILE_NAME).read_bytes()
    for length in range(len(whole), len(data)):
        (directory / records.FILE_NAME).write_bytes(data[:length])
        assert load(directory) == RECORD
        records.save(directory, replace(RECORD, name="third"))
        assert load(directory) == replace(RECORD, name="third")


def test_file_without_complete_record_loads_as_none(directory: Path) -> None:
    (directory / records.FILE_NAME).write_bytes(b'{"id":')
    assert load(directory) is None
    (directory / records.FILE_NAME).unlink()
    assert load(directory) is None


def test_full_disk_keeps_previous_record(directory: Path) -> None:
    records.save(directory, RECORD)
    size = (directory / records.FILE_NAME).stat().st_size
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 20, before[1]))
    try:
        with pytest.raises(OSError, match="could be written"):
            records.save(directory, replace(RECORD, name="other"))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
        signal.signal(signal.SIGXFSZ, handler)
    assert load(directory) == RECORD
    records.save(directory, replace(RECORD, name="third"))
    assert load(directory) == replace(RECORD, name="third")


OLD = {
    "id": "c1",
    "name": "web",
    "created_at": "2026-01-02T03:04:05Z",
    "image_id": "sha256:1",
    "config": {},
    "host_config": {},
    "network": "mesh",
    "endpoint": {
        "container": "c1",
        "network": "mesh",
        "address": "10.0.1.2",
        "prefix_length": 24,
        "gateway": "10.0.1.1",
        "mac": "02:42:0a:00:01:02",
        "ports": [{"container_port": 80, "host_port": 8080}],
    },
}


def test_old_single_interface_endpoint_is_migrated() -> None:
    endpoint = read(json.dumps(OLD).encode()).endpoint
    assert endpoint == Endpoint(
        container="c1",
        interfaces=(
            Interface(
                network="mesh",
                addresses=("10.0.1.2/24",),
                gateways=("10.0.1.1",),
                mac="02:42:0a:00:01:02",
            ),
        ),
        ports=(PortBinding(container_port=80, host_port=8080),),
    )


def test_old_record_without_network_stays_without() -> None:
    none = {"container": "c1", "network": "none"}
    old = read(json.dumps({**OLD, "endpoint": none}).encode())
    assert old.endpoint == Endpoint(container="c1")
    assert read(json.dumps({**OLD, "endpoint": None}).encode()).endpoint is None


def test_current_record_round_trips() -> None:
    record = msgspec.structs.replace(
        read(json.dumps(OLD).encode()),
        attachments=(Attachment(network="n1", addresses=("10.9.0.2/24",)),),
        endpoint=Endpoint(
            container="c1",
            interfaces=(
                Interface(network="n1", addresses=("10.9.0.2/24", "fd00::2/64"), link="x"),
            ),
        ),
    )
    assert isinstance(record, Record)
    assert read(msgspec.json.encode(record)) == record


def test_interrupted_first_write_leaves_no_record(tmp_path: Path) -> None:
    with patch("os.fchmod", side_effect=SystemExit), pytest.raises(SystemExit):
        records.save(tmp_path, make_record())
    assert not (tmp_path / records.FILE_NAME).exists()
