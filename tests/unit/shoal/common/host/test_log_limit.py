"""New hosts limit container log size; upgraded hosts do so only if `log_max_size` is set."""

from pathlib import Path

import pytest

from shoal.cli.doctor import storage
from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.common.host.config import HostConfig, load_config
from shoal.common.host.log_limit import log_limit
from shoal.common.host.new_host import record_new_host
from shoal.model.errors import InvalidArgument


def started(state: Path, setting: str = "") -> HostConfig:
    config = HostConfig(state=str(state), log_max_size=setting)
    record_new_host(config)
    (state / "containers").mkdir(exist_ok=True)
    return config


def test_new_host_keeps_its_limit_after_a_restart(tmp_path: Path) -> None:
    assert log_limit(started(tmp_path / "new")) == 100 << 20
    assert log_limit(started(tmp_path / "new")) == 100 << 20
    assert log_limit(started(tmp_path / "new", "0")) == 0


def test_upgraded_host_has_no_log_limit_and_gets_warning(tmp_path: Path) -> None:
    (tmp_path / "containers").mkdir()
    assert log_limit(started(tmp_path)) == 0
    [finding] = storage.container_logs(CheckedHost(config=started(tmp_path)))
    assert finding.level is Level.WARNING
    assert 'log_max_size = "100m"' in finding.helps
    assert log_limit(started(tmp_path, "1g")) == 1 << 30
    for setting in ("1g", "0"):
        [finding] = storage.container_logs(CheckedHost(config=started(tmp_path, setting)))
        assert finding.level is Level.OK


@pytest.mark.parametrize("size", ["much", "-1", "100"])
def test_invalid_size_is_refused(tmp_path: Path, size: str) -> None:
    (tmp_path / "host.toml").write_text(f'log_max_size = "{size}"')
    with pytest.raises(InvalidArgument, match=r"log_max_size .* at least 1m"):
        load_config(tmp_path / "host.toml", {})
