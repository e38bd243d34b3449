"""A volume's databases are found by what their servers have open."""

from pathlib import Path

from agent.backups.databases.detection import DataDirectory
from agent.backups.served_directories import Served, databases_in
from agent.engine.records import MountPoint
from shoal.model.volumes.snapshot_content import DumpFormat


def test_redis_that_has_never_saved_is_found_among_other_files(tmp_path: Path) -> None:
    (tmp_path / "exports").mkdir()
    served = [Served(DumpFormat.REDIS, "/data", (0, 0))]

    def found(destination: str) -> list[DataDirectory]:
        return databases_in(
            tmp_path, MountPoint(type="volume", destination=destination), served
        )

    assert found("/data") == [DataDirectory(DumpFormat.REDIS, "", True, has_files=False)]
    assert found("/uploads") == []
