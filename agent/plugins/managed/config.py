"""A plugin's `config.json`: its privileges and its settings. Pure."""

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct, field
from msgspec.structs import replace

from agent.images.image import RootFS
from agent.plugins.kinds import check_supported
from shoal.common.engine_http import body
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.utf8 import decode_file
from shoal.model.nodes.plugins import Privilege
from shoal.model.validate.container_settings import check_capabilities
from shoal.model.validate.spec_errors import ENGINE_WORDING

_HTTP = "moby.plugins.http/v1"


class _Setting(Struct, frozen=True, rename="pascal"):
    name: str = ""
    description: str = ""
    settable: tuple[str, ...] = ()


class _Variable(_Setting, frozen=True):
    value: str | None = None


class _Arguments(_Setting, frozen=True):
    value: tuple[str, ...] = ()


class _Device(_Setting, frozen=True):
    path: str | None = None


class _Mount(_Setting, frozen=True):
    source: str | None = None
    destination: str = ""
    type: str = ""
    options: tuple[str, ...] = ()


class _Interface(Struct, frozen=True, rename="pascal", omit_defaults=True):
    socket: str = ""
    types: tuple[str, ...] = ()
    protocol_scheme: str = ""


class _Linux(Struct, frozen=True, rename="pascal"):
    allow_all_devices: bool = False
    capabilities: tuple[str, ...] = ()
    devices: tuple[_Device, ...] = ()


class _Network(Struct, frozen=True, rename="pascal"):
    type: str = ""


class _User(Struct, frozen=True, rename="upper", omit_defaults=True):
    uid: int = 0
    gid: int = 0


class PluginConfig(Struct, frozen=True, kw_only=True, rename="pascal"):
    """A plugin configuration in Docker's format. As in Docker, `user` has no effect."""

    args: _Arguments = _Arguments()
    description: str = ""
    documentation: str = ""
    entrypoint: tuple[str, ...] = ()
    env: tuple[_Variable, ...] = ()
    interface: _Interface = _Interface()
    ipc_host: bool = False
    linux: _Linux = _Linux()
    mounts: tuple[_Mount, ...] = ()
    network: _Network = _Network()
    pid_host: bool = False
    propagated_mount: str = ""
    user: _User = _User()
    work_dir: str = ""
    rootfs: RootFS = field(name="rootfs", default=RootFS())

    @property
    def kinds(self) -> tuple[str, ...]:
        """The plugin's kinds, e.g. `volumedriver` for `docker.volumedriver/1.0`."""
        types = self.interface.types
        return tuple(kind.lower().partition("/")[0].removeprefix("docker.") for kind in types)

    @property
    def environment(self) -> tuple[str, ...]:
        return tuple(f"{e.name}={e.value}" for e in self.env if e.value is not None)


def parse_config(plugin: str, content: bytes) -> PluginConfig:
    """Parse a configuration, and refuse one that this host could not run."""
    try:
        config = body.decode(decode_file(content, "it").encode(), PluginConfig)
        check_supported(plugin, config.kinds)
        _check(config)
    except InvalidArgument as error:
        raise InvalidArgument(f"plugin {plugin}: config.json: {error}") from error
    if config.interface.protocol_scheme not in ("", _HTTP):
        raise Unimplemented(f"plugin {plugin}: only the protocol {_HTTP} is supported")
    return config


def _check(config: PluginConfig) -> None:
    socket = config.interface.socket
    if not config.kinds:
        raise InvalidArgument(
            "interface.types must have docker.volumedriver/1.0 or docker.logdriver/1.0"
        )
    if socket in ("", ".", "..") or "/" in socket or not socket.isprintable():
        raise InvalidArgument(
            f"interface.socket {socket!r} is not a file name like plugin.sock"
        )
    paths = [
        ("workdir", config.work_dir or "/"),
        ("propagatedMount", config.propagated_mount or "/"),
    ]
    for name, path in (*paths, *(("mounts.destination", m.destination) for m in config.mounts)):
        if not path.startswith("/"):
            raise InvalidArgument(f"{name} {path!r} is not an absolute path")
    check_capabilities(config.linux.capabilities, "linux.capabilities", ENGINE_WORDING)


def privileges_of(config: PluginConfig) -> tuple[Privilege, ...]:
    """Return the privileges that an admin must grant, in Docker's wording and order."""
    linux, network, yes = config.linux, config.network.type, ("true",)
    has_network = network not in ("", "null", "bridge")
    sources = [mount.source for mount in config.mounts if mount.source is not None]
    devices = [device.path for device in linux.devices if device.path is not None]
    rows = (
        ("network", "permissions to access a network", (network,) * has_network),
        ("host ipc namespace", "allow access to host ipc namespace", yes * config.ipc_host),
        ("host pid namespace", "allow access to host pid namespace", yes * config.pid_host),
        *(("mount", "host path to mount", (source,)) for source in sources),
        *(("device", "host device to access", (device,)) for device in devices),
        (
            "allow-all-devices",
            "allow 'rwm' access to all devices",
            yes * linux.allow_all_devices,
        ),
        ("capabilities", "list of additional capabilities required", linux.capabilities),
    )
    return tuple(Privilege(*row) for row in rows if row[2])


def check_granted(config: PluginConfig, granted: Sequence[Privilege]) -> None:
    """Reject a plugin unless the granted privileges match the required ones exactly."""

    def comparable(privileges: Sequence[Privilege]) -> list[tuple[str, list[str]]]:
        return sorted((privilege.name, sorted(privilege.value)) for privilege in privileges)

    needed = comparable(privileges_of(config))
    if needed != comparable(granted):
        asked = "; ".join(f"{name}: {', '.join(values)}" for name, values in needed)
        raise InvalidArgument(f"incorrect privileges: the plugin asks for {asked or 'none'}")


def settable(config: PluginConfig) -> dict[str, str]:
    """Map the names that `docker plugin set` accepts to the fields that they set."""
    found: dict[str, str] = {}
    for setting, part in _settings(config):
        if part in setting.settable:
            # the first of duplicate names wins, as in Docker
            found.setdefault(setting.name, part)
    return found


def kept_settings(
    before: PluginConfig, after: PluginConfig, settings: Mapping[str, str]
) -> dict[str, str]:
    """Return the settings that survive an upgrade: those that still set the same field."""
    old, new = settable(before), settable(after)
    return {name: text for name, text in settings.items() if old.get(name) == new.get(name)}


def _settings(config: PluginConfig) -> list[tuple[_Setting, str]]:
    return [
        *((setting, "value") for setting in (*config.env, config.args)),
        *((mount, "source") for mount in config.mounts),
        *((device, "path") for device in config.linux.devices),
    ]


def parse_settings(config: PluginConfig, words: Iterable[str]) -> dict[str, str]:
    """Parse the `NAME[.FIELD]=VALUE` of `docker plugin set`; return values by name."""
    allowed, found = settable(config), {}
    hint = f"it has {', '.join(allowed) or 'nothing to set'}"
    for word in words:
        key, _, value = word.partition("=")
        name, _, part = (
            key.rpartition(".") if "." in key and key not in allowed else (key, "", "")
        )
        if not name or all(setting.name != name for setting, _ in _settings(config)):
            raise InvalidArgument(
                f'setting "{name}" not found in the plugin configuration: {hint}'
            )
        if name not in allowed or part not in ("", allowed[name]):
            raise InvalidArgument(f'"{key}" is not settable: {hint}')
        if "\0" in value:
            raise InvalidArgument(f'the value of "{key}" has a NUL character')
        found[name] = value
    return found


def with_settings(config: PluginConfig, settings: Mapping[str, str]) -> PluginConfig:
    """Return the configuration with the `docker plugin set` values applied."""
    allowed = settable(config)

    def value(setting: _Setting, part: str, default: str | None) -> str | None:
        is_meant = part in setting.settable and allowed[setting.name] == part
        return settings.get(setting.name, default) if is_meant else default

    args = value(config.args, "value", None)
    devices = tuple(replace(d, path=value(d, "path", d.path)) for d in config.linux.devices)
    return replace(
        config,
        args=config.args if args is None else replace(config.args, value=tuple(args.split())),
        env=tuple(replace(e, value=value(e, "value", e.value)) for e in config.env),
        mounts=tuple(replace(m, source=value(m, "source", m.source)) for m in config.mounts),
        linux=replace(config.linux, devices=devices),
    )
