"""Merges a container's configuration with its image's defaults, like Docker's `merge`. Pure."""

from msgspec.structs import replace

from shoal.model.container import ContainerConfig, HealthConfig
from shoal.model.errors import InvalidArgument

Command = tuple[str, ...]


def as_list(value: Command | str | None) -> Command | None:
    """Return a command as a list. Docker treats a string as a one-element list."""
    return (value,) if isinstance(value, str) else value


def merge(requested: ContainerConfig, image: ContainerConfig) -> ContainerConfig:
    """Return the merged configuration; InvalidArgument if neither part has a command."""
    merged = fill_missing(requested, image)
    if not command_line(merged):
        raise InvalidArgument("no command specified", field="Cmd")
    return merged


def fill_missing(requested: ContainerConfig, image: ContainerConfig) -> ContainerConfig:
    """Fill the unset fields of the requested configuration from the image."""
    entrypoint, command = _command(requested, image)
    return replace(
        requested,
        user=requested.user or image.user,
        exposed_ports={**image.exposed_ports, **requested.exposed_ports},
        env=_environment(requested.env or (), image.env or ()),
        labels={**image.labels, **requested.labels},
        entrypoint=entrypoint,
        cmd=command,
        healthcheck=_health(requested.healthcheck, image.healthcheck),
        working_dir=requested.working_dir or image.working_dir,
        volumes={**(image.volumes or {}), **(requested.volumes or {})} or None,
        stop_signal=requested.stop_signal or image.stop_signal,
        shell=requested.shell or image.shell,
    )


def command_line(config: ContainerConfig) -> Command:
    """Return the whole command line: entrypoint, then command."""
    return (as_list(config.entrypoint) or ()) + (as_list(config.cmd) or ())


def _command(
    requested: ContainerConfig, image: ContainerConfig
) -> tuple[Command | None, Command | None]:
    entrypoint, command = as_list(requested.entrypoint), as_list(requested.cmd)
    if not entrypoint:
        command = command or as_list(image.cmd)
        if entrypoint is None:
            entrypoint = as_list(image.entrypoint)
    if entrypoint == ("",):  # `--entrypoint ""` removes the image's entrypoint
        entrypoint = None
    return entrypoint, command


def _environment(requested: Command, image: Command) -> Command:
    named = {entry.partition("=")[0] for entry in requested}
    return requested + tuple(e for e in image if e.partition("=")[0] not in named)


def _health(requested: HealthConfig | None, image: HealthConfig | None) -> HealthConfig | None:
    if requested is None or image is None:
        return requested or image
    return HealthConfig(
        test=requested.test or image.test,
        interval=requested.interval or image.interval,
        timeout=requested.timeout or image.timeout,
        start_period=requested.start_period or image.start_period,
        start_interval=requested.start_interval or image.start_interval,
        retries=requested.retries or image.retries,
    )
