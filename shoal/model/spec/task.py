"""The TaskTemplate of a ServiceSpec, from which a service's tasks are created.

Durations are nanoseconds, memory is bytes, CPU is billionths of a CPU (`NanoCPUs`).
Enumerations are plain strings here, so that `shoal.model.validate` can name the field in its
error, which the JSON decoder cannot.
"""

from collections.abc import Mapping

from msgspec import field

from shoal.model.container import HealthConfig, Mount
from shoal.model.formats.json_names import SwarmJSON, always


class Privileges(SwarmJSON, frozen=True, kw_only=True):
    """Security options of a container."""

    credential_spec: Mapping[str, str] | None = always(None)
    selinux_context: SELinuxContext | None = always(None)
    seccomp: SeccompOpts | None = None
    app_armor: AppArmorOpts | None = None
    no_new_privileges: bool = always(False)


class SELinuxContext(SwarmJSON, frozen=True, kw_only=True):
    """SELinux labels."""

    disable: bool = False
    user: str = ""
    role: str = ""
    type: str = ""
    level: str = ""


class SeccompOpts(SwarmJSON, frozen=True, kw_only=True):
    """Seccomp options: mode `default`, `unconfined` or `custom` (with a profile)."""

    mode: str = ""
    profile: bytes = b""


class AppArmorOpts(SwarmJSON, frozen=True, kw_only=True):
    """AppArmor options: mode `default` or `disabled`."""

    mode: str = ""


class DNSConfig(SwarmJSON, frozen=True, kw_only=True):
    """The container's resolv.conf."""

    nameservers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


class ReferenceFile(SwarmJSON, frozen=True, kw_only=True):
    """The file for a secret or config. `Mode` is decimal, e.g. 292 for 0444."""

    name: str = always("")
    uid: str = always("")
    gid: str = always("")
    mode: int = always(0)


class SecretReference(SwarmJSON, frozen=True, kw_only=True):
    """A secret that the container gets as a file. Id and name must both match."""

    file: ReferenceFile | None = None
    secret_id: str = always("")
    secret_name: str = always("")


class ConfigReference(SwarmJSON, frozen=True, kw_only=True):
    """A config that the container gets as a file, or that the runtime gets."""

    file: ReferenceFile | None = None
    runtime: Mapping[str, str] | None = None
    config_id: str = always("")
    config_name: str = always("")


class Ulimit(SwarmJSON, frozen=True, kw_only=True):
    """One resource limit."""

    name: str = ""
    soft: int = 0
    hard: int = 0


class ContainerSpec(SwarmJSON, frozen=True, kw_only=True):
    """The container of a task. `Command` replaces the entrypoint, `Args` the command."""

    image: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    hostname: str = ""
    env: tuple[str, ...] = ()
    dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    privileges: Privileges | None = None
    init: bool | None = None
    stop_signal: str = ""
    tty: bool = False
    open_stdin: bool = False
    read_only: bool = False
    mounts: tuple[Mount, ...] = ()
    stop_grace_period: int | None = None
    healthcheck: HealthConfig | None = None
    hosts: tuple[str, ...] = ()
    dns_config: DNSConfig | None = None
    secrets: tuple[SecretReference, ...] = ()
    configs: tuple[ConfigReference, ...] = ()
    isolation: str = always("")
    sysctls: Mapping[str, str] = field(default_factory=dict)
    capability_add: tuple[str, ...] = ()
    capability_drop: tuple[str, ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: int = 0


class NamedResource(SwarmJSON, frozen=True, kw_only=True):
    """One named resource of a kind, e.g. `gpu=GPU-1`."""

    kind: str = ""
    value: str = ""


class DiscreteResource(SwarmJSON, frozen=True, kw_only=True):
    """A number of resources of a kind, e.g. `ssd=3`."""

    kind: str = ""
    value: int = 0


class GenericResource(SwarmJSON, frozen=True, kw_only=True):
    """Either a named or a discrete resource."""

    named_resource_spec: NamedResource | None = None
    discrete_resource_spec: DiscreteResource | None = None


class Limit(SwarmJSON, frozen=True, kw_only=True):
    """The resource limits of one task; 0 means no limit."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0


class Resources(SwarmJSON, frozen=True, kw_only=True):
    """The resources that a task reserves, or that a node has."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    generic_resources: tuple[GenericResource, ...] = ()


class ResourceRequirements(SwarmJSON, frozen=True, kw_only=True):
    """Limits and reservations."""

    limits: Limit | None = None
    reservations: Resources | None = None
    swap_bytes: int | None = None
    memory_swappiness: int | None = None


class RestartPolicy(SwarmJSON, frozen=True, kw_only=True):
    """A restart policy. Defaults: condition any, delay 5 s, unlimited attempts, no window."""

    condition: str = ""
    delay: int | None = None
    max_attempts: int | None = None
    window: int | None = None


class SpreadOver(SwarmJSON, frozen=True, kw_only=True):
    """The label whose values tasks are spread over: `node.labels.X` or `engine.labels.X`."""

    spread_descriptor: str = ""


class PlacementPreference(SwarmJSON, frozen=True, kw_only=True):
    """A preference of the scheduler; `spread` is the only kind."""

    spread: SpreadOver | None = None


class Platform(SwarmJSON, frozen=True, kw_only=True):
    """Architecture and operating system; an empty one matches any."""

    architecture: str = ""
    os: str = ""


class Placement(SwarmJSON, frozen=True, kw_only=True):
    """Where tasks may run, and where they should preferably run."""

    constraints: tuple[str, ...] = ()
    preferences: tuple[PlacementPreference, ...] = ()
    max_replicas: int = 0
    platforms: tuple[Platform, ...] = ()


class NetworkAttachmentConfig(SwarmJSON, frozen=True, kw_only=True):
    """A network of the service, by name or id."""

    target: str = ""
    aliases: tuple[str, ...] = ()
    driver_opts: Mapping[str, str] = field(default_factory=dict)


class LogDriver(SwarmJSON, frozen=True, kw_only=True):
    """The log driver of a task and its options."""

    name: str = ""
    options: Mapping[str, str] = field(default_factory=dict)


class TaskSpec(SwarmJSON, frozen=True, kw_only=True):
    """The template that each task of a service is made from."""

    container_spec: ContainerSpec | None = None
    plugin_spec: Mapping[str, str] | None = None
    network_attachment_spec: Mapping[str, str] | None = None
    resources: ResourceRequirements | None = None
    restart_policy: RestartPolicy | None = None
    placement: Placement | None = None
    networks: tuple[NetworkAttachmentConfig, ...] = ()
    log_driver: LogDriver | None = None
    force_update: int = always(0)
    runtime: str = ""
