import os
import shlex
import shutil

import pytest

from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.model.api.host_problems import Remedy
from tests.damage.file_damage import ALL_DAMAGES

RESTORE = (Remedy(label="Restore it"),)


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "state/things/a.json"
    file.parent.mkdir(parents=True)
    file.write_bytes(b'{"size": 12}')
    return file


@pytest.fixture
def damaged(tmp_path):
    return DamagedFiles(tmp_path / "state", tmp_path / "run")


def damage_of(file):
    with pytest.raises(DamagedFile) as raised:
        read_json(file, dict[str, int])
    return raised.value


def reported(tmp_path):
    return HostProblems(tmp_path / "run").all()


@pytest.mark.parametrize("way", ALL_DAMAGES)
def test_file_that_is_set_aside_is_reported_again_after_reboot(file, damaged, tmp_path, way):
    assert read_json(file, dict[str, int]) == {"size": 12}
    ALL_DAMAGES[way](file)
    assert damaged.set_aside(damage_of(file), "Its size is lost.")
    assert not os.path.lexists(file)
    (before,) = reported(tmp_path)
    assert str(file) in before.reason
    shutil.rmtree(tmp_path / "run")
    assert damaged.problems() == (before,)
    damaged.review()
    assert reported(tmp_path) == (before,)
    shutil.rmtree(shlex.split(before.remedies[-1].command)[-1])
    assert not damaged.problems()
    damaged.review()
    assert not reported(tmp_path)


def test_missing_file_is_not_damaged_and_fifo_does_not_block(file):
    file.unlink()
    with pytest.raises(FileNotFoundError):
        read_json(file, dict)
    os.mkfifo(file)
    assert damage_of(file).cause == "it is not a regular file"


def test_second_damage_keeps_first_copy_until_repair(file, damaged, tmp_path):
    for content in (b"first", b"[]"):
        file.write_bytes(content)
        damaged.set_aside(damage_of(file), "Lost.")
    kept = sorted((tmp_path / "state/damaged").glob("*/a.json*"))
    assert [copy.read_bytes() for copy in kept] == [b"first", b"[]"]
    damaged.repaired(file)
    damaged.review()
    assert not reported(tmp_path)


def test_report_in_place_ends_with_repair_or_deletion(file, damaged, tmp_path):
    file.write_bytes(b"")
    for end in (damaged.repaired, os.unlink):
        damaged.report(damage_of(file), "Tasks wait.", RESTORE)
        damaged.review()
        assert [problem.id for problem in reported(tmp_path)] == ["file/things/a.json"]
        end(file)
        damaged.review()
        assert not reported(tmp_path)


def test_file_is_reported_in_place_when_disk_refuses_to_move_it(file, damaged, tmp_path):
    (tmp_path / "state/damaged").touch()
    file.write_bytes(b"")
    assert not damaged.set_aside(damage_of(file), "Lost.")
    assert file.exists()
    assert [problem.id for problem in damaged.problems()] == ["file/things/a.json"]


def test_damaged_note_still_reports_what_was_set_aside(file, damaged, tmp_path):
    file.write_bytes(b"")
    damaged.set_aside(damage_of(file), "Lost.")
    (note,) = (tmp_path / "state/damaged").glob("*/problem.json")
    note.write_bytes(b"")
    (problem,) = damaged.problems()
    assert str(note.parent) in problem.reason
