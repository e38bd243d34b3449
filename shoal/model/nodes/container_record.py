"""The format of a container's record file, which the agent and `shoal doctor` both read."""

from datetime import datetime

import msgspec

from shoal.model.container import ContainerConfig, HostConfig


class BaseRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The fields that each record must have. `agent.engine.records.Record` adds the rest.

    Attributes:
        config: the request's configuration merged with the image's.
    """

    id: str
    name: str
    created_at: datetime
    image_id: str
    config: ContainerConfig
    host_config: HostConfig

    def check_id(self, directory: str) -> None:
        """Raise ValueError unless the record belongs into the directory of this name."""
        if self.id != directory:
            raise ValueError("it has another container's ID")


def current_line(content: bytes) -> bytes:
    """Return the last complete line. A power cut can leave an incomplete one."""
    complete = content[: content.rfind(b"\n")].rstrip(b"\n") if b"\n" in content else content
    return complete.rpartition(b"\n")[2]
