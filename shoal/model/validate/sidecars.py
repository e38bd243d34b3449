"""Validate the spec of a service that joins namespaces of another one. Pure."""

from shoal.model.defaults import endpoint_of
from shoal.model.run_options import NETWORK, PREFIX, address_ports
from shoal.model.sidecars import joined_namespaces, network_owner
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec, DNSConfig
from shoal.model.validate.spec_errors import invalid


def check_sidecar(spec: ServiceSpec) -> None:
    """Refuse settings that Docker rejects with a shared network namespace."""
    for namespace, owner in joined_namespaces(spec).items():
        if owner == spec.name:
            raise invalid(f"Labels.{PREFIX}{namespace}", "a service cannot join itself")
    if not (owner := network_owner(spec)):
        return
    container = spec.task_template.container_spec or ContainerSpec()
    for setting, value in (
        ("networks", spec.task_template.networks or spec.networks),
        ("published ports", endpoint_of(spec).ports or address_ports(spec.labels)),
        ("a hostname", container.hostname),
        ("DNS servers", (container.dns_config or DNSConfig()).nameservers),
        ("extra hosts", container.hosts),
    ):
        if value:
            raise invalid(
                f"Labels.{PREFIX}{NETWORK}",
                f"a service that uses the network of {owner} cannot have {setting} of its own:"
                f" set that on {owner}",
            )
