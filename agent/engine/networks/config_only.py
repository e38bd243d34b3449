"""Configuration-only networks (`--config-only`), and networks based on them. Pure.

A configuration has options and subnets, but no driver, and containers cannot join it. A network
based on one stores the configuration's name in `config_from`.
"""

import msgspec

from shoal.model.errors import PermissionDenied
from shoal.model.spec.network import NetworkSpec
from shoal.model.validate.local_network import check_local_network
from shoal.model.validate.macvlan_ipvlan import PARENT

_OPERATOR_FIELDS = ("ingress", "internal", "attachable", "scope")


def check_configuration(spec: NetworkSpec) -> None:
    """Reject an invalid `--config-only` network.

    Options are not checked here, because they depend on that network's driver.

    Raises:
        ClusterError: the message says why.
    """
    if any(getattr(spec, name) for name in _OPERATOR_FIELDS):
        raise PermissionDenied(
            "configuration network can only contain network specific fields. Network operator"
            " fields like [ ingress | internal | attachable | scope ] are not supported."
        )
    if spec.config_from.network:
        raise PermissionDenied(
            "a configuration network cannot depend on another configuration network"
        )
    # Checked as macvlan with a parent, because such a network may have several subnets.
    any_parent = {PARENT: "any"}
    check_local_network(msgspec.structs.replace(spec, driver="macvlan", options=any_parent))


def with_configuration(spec: NetworkSpec, configuration: NetworkSpec) -> NetworkSpec:
    """Merge the settings of a `--config-from` network into a network's spec.

    Raises:
        PermissionDenied: the spec sets something that the configuration provides.
    """
    if spec.options:
        raise PermissionDenied(
            "network driver options are not supported if the network depends on a configuration"
            " network"
        )
    own = (spec.labels, spec.ipam.config, spec.ipam.options, spec.enable_ipv6)
    if any(own) or spec.enable_ipv4 is False:
        raise PermissionDenied(
            "user-specified configurations are not supported if the network depends on a"
            " configuration network"
        )
    return msgspec.structs.replace(
        spec,
        labels=configuration.labels,
        ipam=configuration.ipam,
        options=configuration.options,
        enable_ipv4=configuration.enable_ipv4,
        enable_ipv6=configuration.enable_ipv6,
    )
