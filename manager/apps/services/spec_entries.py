"""Reads and changes the environment and the secrets of a service spec. Pure."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from shoal.model.services.template import as_literal
from shoal.model.spec.service import PortConfig, ServiceSpec
from shoal.model.spec.task import ContainerSpec


def container_of(spec: ServiceSpec) -> ContainerSpec:
    return spec.task_template.container_spec or ContainerSpec()


def with_container(spec: ServiceSpec, **fields: object) -> ServiceSpec:
    if (container := replace(container_of(spec), **fields)) == container_of(spec):
        return spec
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


def environment_of(spec: ServiceSpec) -> dict[str, str]:
    """Return the entries, each `NAME=value` or `NAME`, by name."""
    return {entry.partition("=")[0]: entry for entry in container_of(spec).env}


def entry_for(name: str, value: str) -> str:
    """Return an entry whose value is plain text, even if it looks like a Swarm template."""
    return f"{name}={as_literal(value)}"


def with_entries(spec: ServiceSpec, entries: Mapping[str, str | None]) -> ServiceSpec:
    """Set entries of the environment; None removes one."""
    before = environment_of(spec)
    after = {name: entry for name, entry in {**before, **entries}.items() if entry is not None}
    return spec if after == before else with_container(spec, env=tuple(sorted(after.values())))


def with_current_payloads(
    spec: ServiceSpec, secrets: Iterable[str], configs: Iterable[str] = ()
) -> ServiceSpec:
    """Clear the IDs of these secrets and configs, so that the planner resolves their names."""
    names = (*(("secret", name) for name in secrets), *(("config", name) for name in configs))
    return with_payload_ids(spec, dict.fromkeys(names, ""))


def payload_ids(spec: ServiceSpec) -> dict[tuple[str, str], str]:
    """Return the IDs of the spec's secrets and configs, by kind and name."""
    configs = {("config", one.config_name): one.config_id for one in container_of(spec).configs}
    return configs | {("secret", name): found for name, found in secret_ids(spec).items()}


def with_payload_ids(spec: ServiceSpec, ids: Mapping[tuple[str, str], str]) -> ServiceSpec:
    """Point references to other objects, which are given by kind and name."""
    container = container_of(spec)
    secrets = (
        replace(one, secret_id=ids.get(("secret", one.secret_name), one.secret_id))
        for one in container.secrets
    )
    configs = (
        replace(one, config_id=ids.get(("config", one.config_name), one.config_id))
        for one in container.configs
    )
    return with_container(spec, secrets=tuple(secrets), configs=tuple(configs))


def secret_ids(spec: ServiceSpec) -> dict[str, str]:
    """Return the IDs of the spec's secrets, by name."""
    return {one.secret_name: one.secret_id for one in container_of(spec).secrets}


def port_number(port: PortConfig) -> tuple[str, int]:
    return port.protocol or "tcp", port.published_port
