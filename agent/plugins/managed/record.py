"""An installed plugin, as its host stores it and as the API shows it. Pure."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from agent.plugins.managed.config import PluginConfig, with_settings
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference


class Content(Struct, frozen=True, kw_only=True):
    """A version of a plugin in the image store; `digest` is of its manifest or index."""

    reference: str
    digest: str
    image_id: str
    config: PluginConfig


class PluginRecord(Struct, frozen=True, kw_only=True):
    """The content of `plugin.json`.

    Attributes:
        revision: changes with the content or settings; copies have their source's.
        copied: it was installed by the cluster, which may also remove it.
        timeout: the value of `docker plugin enable --timeout`.
    """

    id: str
    name: str
    content: Content
    revision: str
    settings: Mapping[str, str] = {}
    enabled: bool = False
    copied: bool = False
    timeout: int = 0

    @property
    def config(self) -> PluginConfig:
        return with_settings(self.content.config, self.settings)

    def to_wire(self) -> dict[str, object]:
        config = self.config
        return {
            "Id": self.id,
            "Name": self.name,
            "Enabled": self.enabled,
            "PluginReference": self.content.reference,
            "Config": replace(self.content.config, mounts=config.mounts, linux=config.linux),
            "Settings": {
                "Args": config.args.value,
                "Devices": config.linux.devices,
                "Env": config.environment,
                "Mounts": config.mounts,
            },
        }


def local_name(name: str, remote: str = "") -> str:
    """Return a plugin's local name: its alias, or else its remote name."""
    reference = parse_reference(name or remote)
    if name and reference.digest is not None:
        raise InvalidArgument("cannot use digest in plugin tag", field="name")
    return replace(reference, digest=None).tagged().familiar


def pinned(reference: str, digest: str) -> str:
    return replace(parse_reference(reference), digest=digest).full
