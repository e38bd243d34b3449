"""Interprets a container's log driver and log options. Pure."""

from agent.engine.records import Record
from agent.logs.rotation import Rotation
from shoal.model.container import HostConfig, LogConfig
from shoal.model.formats.numbers import parse_bool, parse_integer
from shoal.model.formats.units import parse_size
from shoal.model.logs.forwarding import FORWARDING_DRIVERS
from shoal.model.logs.options import LogSource, is_log_plugin

_MIN_FILE_BYTES = 64 << 10
_UNROTATED_DEFAULTS = ("", "1")
_ROTATED_DEFAULTS = ("20m", "5")
"""Default `max-size` and `max-file` of Docker's `local` driver and of its log caches."""


def with_log_defaults(requested: LogConfig, limit: int) -> LogConfig:
    """Fill in the default driver, and divide the host's size limit among the log's files.

    The result is stored with the container, as dockerd stores its `log-opts`. Other drivers
    than `json-file` have limits of their own.
    """
    driver, options = requested.type or "json-file", requested.config
    if driver == "json-file" and limit and "max-size" not in options:
        files = options.get("max-file", _ROTATED_DEFAULTS[1])
        size = max(limit // (parse_integer(files) or 1), _MIN_FILE_BYTES)
        text = f"{size >> 20}m" if size % (1 << 20) == 0 else f"{size >> 10}k"
        options = {**options, "max-size": text, "max-file": files}
    return LogConfig(type=driver, config=options)


def is_kept(host: HostConfig) -> bool:
    """Whether the container's output is written to disk."""
    return host.log_config.type != "none"


def is_readable(host: HostConfig) -> bool:
    """Whether `docker logs` works.

    With a forwarding driver and `cache-disabled`, output is on disk only until it is sent.
    """
    log = host.log_config
    has_cache = log.type in FORWARDING_DRIVERS
    return is_kept(host) and not (
        has_cache and parse_bool(log.config.get("cache-disabled", ""))
    )


def rotation(host: HostConfig) -> Rotation | None:
    """Return log rotation by `max-size`, `max-file` and `compress`, or None for no limit.

    Unlike in Docker's `local` driver, compression is off by default.
    """
    driver, options = host.log_config.type, host.log_config.config
    prefix = "cache-" if driver in FORWARDING_DRIVERS or is_log_plugin(driver) else ""
    size, files = _ROTATED_DEFAULTS if prefix or driver == "local" else _UNROTATED_DEFAULTS
    size = options.get(f"{prefix}max-size", size)
    if not size or not is_kept(host):
        return None
    return Rotation(
        max_size=parse_size(size),
        max_files=int(options.get(f"{prefix}max-file", files)),
        compress=parse_bool(options.get(f"{prefix}compress", "")) is True,
    )


def log_source(record: Record) -> LogSource:
    """Return the container metadata available to log lines."""
    return LogSource(
        id=record.id,
        name=record.name,
        image_id=record.image_id,
        image=record.config.image,
        labels=record.config.labels,
        env=record.config.env or (),
    )
