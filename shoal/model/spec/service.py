"""The spec of a service: mode, update settings, ports."""

from collections.abc import Mapping

from msgspec import field

from shoal.model.formats.json_names import SwarmJSON, always
from shoal.model.spec.task import NetworkAttachmentConfig, TaskSpec


class Replicated(SwarmJSON, frozen=True, kw_only=True):
    """A fixed number of tasks; absent means 1."""

    replicas: int | None = None


class Global(SwarmJSON, frozen=True, kw_only=True):
    """One task on each suitable node."""


class ReplicatedJob(SwarmJSON, frozen=True, kw_only=True):
    """A fixed number of tasks that run to completion."""

    max_concurrent: int | None = None
    total_completions: int | None = None


class GlobalJob(SwarmJSON, frozen=True, kw_only=True):
    """One task on each suitable node, run to completion."""


class ServiceMode(SwarmJSON, frozen=True, kw_only=True):
    """A service's mode. At most one field is set; none means replicated."""

    replicated: Replicated | None = None
    global_: Global | None = field(name="Global", default=None)
    replicated_job: ReplicatedJob | None = None
    global_job: GlobalJob | None = None


class UpdateConfig(SwarmJSON, frozen=True, kw_only=True):
    """How to update or roll back. Times in ns; `max_failure_ratio` from 0 to 1."""

    parallelism: int = always(0)
    delay: int = 0
    failure_action: str = ""
    monitor: int = 0
    max_failure_ratio: float = always(0.0)
    order: str = always("")


class PortConfig(SwarmJSON, frozen=True, kw_only=True):
    """A published port. `PublishedPort` 0 asks for a free one from 30000 to 32767."""

    name: str = ""
    protocol: str = ""
    target_port: int = 0
    published_port: int = 0
    publish_mode: str = ""


class EndpointSpec(SwarmJSON, frozen=True, kw_only=True):
    """How DNS resolves the service (`vip` or `dnsrr`), and its published ports."""

    mode: str = ""
    ports: tuple[PortConfig, ...] = ()


class ServiceSpec(SwarmJSON, frozen=True, kw_only=True):
    """The body of `POST /services/create`."""

    name: str = always("")
    labels: Mapping[str, str] = always({})
    task_template: TaskSpec = always(TaskSpec())
    mode: ServiceMode = always(ServiceMode())
    update_config: UpdateConfig | None = None
    rollback_config: UpdateConfig | None = None
    networks: tuple[NetworkAttachmentConfig, ...] = ()
    endpoint_spec: EndpointSpec | None = None
