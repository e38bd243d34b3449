"""The temporary container into which a dump is loaded: the service's, but on its own. Pure.

It has the service's image, variables, secrets and limits. It has no network, and writes to no
volume or directory that another container sees.
"""

from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from agent.engine.tasks.task_to_container import container_of
from agent.volumes.seeding.record import Seed
from shoal.model.backups.volume_jobs import DumpLoader
from shoal.model.container import ContainerCreate, LogConfig, Mount, VolumeOptions
from shoal.model.run_options import NETWORK, PUBLISH, SERVICE_MODE

INIT_SCRIPTS = "/docker-entrypoint-initdb.d"
"""The official images run these on a new database. The dump has what they once created."""
_LINUXSERVER_INIT_SCRIPTS = "/config/initdb.d"
"""linuxserver's MariaDB has them in its volume."""


def loading_request(
    loader: DumpLoader, volume: str, staged: str, host_files: Collection[str]
) -> ContainerCreate:
    """Return the container, with the volume `staged` in the place of `volume`.

    `host_files` are the sources of the binds that are not directories.
    """
    task = loader.task
    options = {
        flag: value
        for flag, value in task.run_options.items()
        if flag not in (NETWORK, PUBLISH) and not _joins_namespace(flag, value)
    }
    container = replace(
        task.container,
        mounts=tuple(_mounts(loader, volume, staged, host_files)),
        dns_config=None,
        tty=False,
    )
    request = container_of(
        replace(task, container=container, run_options=options, ports=(), host_network=False)
    )
    names = dict.fromkeys((loader.service, task.service_name, task.container.hostname))
    host = replace(
        request.host_config,
        network_mode="none",
        extra_hosts=tuple(f"{name}:127.0.0.1" for name in names if name),
        log_config=LogConfig(type="json-file"),
    )
    return replace(request, host_config=host)


def is_init_script(path: str) -> bool:
    return f"{path}/".startswith((f"{INIT_SCRIPTS}/", f"{_LINUXSERVER_INIT_SCRIPTS}/"))


def covers_of_init_scripts(env: Mapping[str, str]) -> Iterator[Mount]:
    """Yield the mounts that hide the init scripts in the volume of a database's image."""
    if env.get("MYSQL_DIR") == "/config":
        yield Mount(type="tmpfs", target=_LINUXSERVER_INIT_SCRIPTS)


def with_env(request: ContainerCreate, env: Mapping[str, str]) -> ContainerCreate:
    return replace(request, env=tuple(f"{name}={value}" for name, value in env.items()))


def _joins_namespace(flag: str, value: str) -> bool:
    return flag in ("pid", "ipc") and (value == "host" or value.startswith(SERVICE_MODE))


def _mounts(
    loader: DumpLoader, volume: str, staged: str, host_files: Collection[str]
) -> Iterator[Mount]:
    mounts = [m for m in loader.task.container.mounts if not is_init_script(m.target)]
    if not any(mount.target.rstrip("/") == loader.path for mount in mounts):
        yield Mount(type="volume", source=staged, target=loader.path)  # the image's VOLUME
    for mount in mounts:
        options = mount.volume_options or VolumeOptions()
        is_volume = mount.type == "volume"
        if mount.target.rstrip("/") == loader.path or (is_volume and mount.source == volume):
            kept = VolumeOptions(no_copy=options.no_copy, subpath=options.subpath)
            yield replace(mount, source=staged, volume_options=kept)
        elif mount.read_only or mount.type not in ("volume", "bind"):
            yield mount
        elif is_configuration(mount, host_files):
            yield replace(mount, read_only=True)
        else:
            yield Mount(type="volume", target=mount.target)
    yield Mount(type="tmpfs", target=INIT_SCRIPTS)


def is_configuration(mount: Mount, host_files: Collection[str]) -> bool:
    """Whether a writable volume or bind most likely holds the server's configuration."""
    is_seeded = Seed.of_labels((mount.volume_options or VolumeOptions()).labels) != Seed()
    return "/etc/" in mount.target or mount.source in host_files or is_seeded
