"""What log options mean on this host."""

import pytest

from agent.engine.logging.settings import is_readable, rotation, with_log_defaults
from agent.logs.rotation import Rotation
from shoal.model.container import HostConfig, LogConfig


def host(driver: str, **options: str) -> HostConfig:
    config = {name.replace("_", "-"): value for name, value in options.items()}
    return HostConfig(log_config=LogConfig(type=driver, config=config))


@pytest.mark.parametrize(
    ("settings", "wanted"),
    [
        (host("json-file"), None),
        (host("none", max_size="1m"), None),
        (host("json-file", max_size="1k"), Rotation(max_size=1024)),
        (host("local"), Rotation(max_size=20 << 20, max_files=5)),
        (host("syslog", cache_max_size="1m"), Rotation(max_size=1 << 20, max_files=5)),
        (
            host("json-file", max_size="1m", max_file="3", compress="1"),
            Rotation(max_size=1 << 20, max_files=3, compress=True),
        ),
    ],
)
def test_log_options_determine_rotation(settings: HostConfig, wanted: Rotation | None) -> None:
    assert rotation(settings) == wanted


def test_cache_disabled_affects_only_forwarding_drivers() -> None:
    assert not is_readable(host("syslog", cache_disabled="true"))
    assert is_readable(host("syslog", cache_disabled="false"))
    assert is_readable(host("json-file", cache_disabled="true"))
    assert not is_readable(host("none"))


@pytest.mark.parametrize(
    ("settings", "limit", "wanted"),
    [
        (host(""), 100 << 20, host("json-file", max_size="20m", max_file="5")),
        (host("", max_file="3"), 1 << 20, host("json-file", max_size="341k", max_file="3")),
        (host("json-file", max_size="9g"), 100 << 20, host("json-file", max_size="9g")),
        (host("local"), 100 << 20, host("local")),
        (host(""), 0, host("json-file")),
    ],
)
def test_host_log_limit_applies_without_max_size(
    settings: HostConfig, limit: int, wanted: HostConfig
) -> None:
    assert with_log_defaults(settings.log_config, limit) == wanted.log_config
