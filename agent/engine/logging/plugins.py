"""Connects containers to their log plugins."""

import asyncio

import structlog

from agent.engine.container import Container
from agent.logs.reader import LogReader
from agent.plugins.client import Refused
from agent.plugins.log_forwarder import PluginForwarder
from agent.plugins.log_stream import LogStream
from agent.plugins.registry import PluginRegistry
from shoal.model.errors import InvalidArgument, Unavailable

_log = structlog.get_logger(__name__)

_START_SECONDS = 5.0


class PluginLogging:
    """Creates log streams and forwarders for log plugins; `forwarding` runs them."""

    def __init__(self, registry: PluginRegistry, logs: LogReader) -> None:
        self._registry = registry
        self._logs = logs
        self._started: dict[str, LogStream] = {}

    async def start(self, container: Container) -> None:
        """Start the plugin's log stream; fail only if the plugin rejects the options."""
        stream = self._started[container.id] = self._stream(container)
        try:
            async with asyncio.timeout(_START_SECONDS):
                await stream.start()
        except Refused as error:
            raise InvalidArgument(f"failed to initialize logging driver: {error}") from error
        except (Unavailable, OSError) as error:  # a timeout is an OSError
            _log.warning("log plugin is unavailable", container=container.id, reason=str(error))

    def forwarder(self, container: Container) -> PluginForwarder:
        stream = self._started.pop(container.id, None) or self._stream(container)
        return PluginForwarder(
            container.directory, stream, lambda: container.removed, self._logs
        )

    def _stream(self, container: Container) -> LogStream:
        record, config = container.record, container.record.host_config.log_config
        info = {
            "Config": config.config,
            "ContainerID": record.id,
            "ContainerName": f"/{record.name}",
            "ContainerEntrypoint": record.command[0],
            "ContainerArgs": record.command[1:],
            "ContainerImageID": record.image_id,
            "ContainerImageName": record.config.image,
            "ContainerCreated": record.created_at,
            "ContainerEnv": record.config.env,
            "ContainerLabels": record.config.labels,
            "LogPath": "",
            "DaemonName": "docker",
        }
        return LogStream(self._registry, config.type, info)
