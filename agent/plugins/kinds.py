"""The plugin kinds, and Shoal's alternatives to the unsupported ones. Pure."""

from collections.abc import Collection

from shoal.model.errors import Unimplemented

VOLUME_DRIVER, LOG_DRIVER = "volumedriver", "logdriver"

_CSI = (
    "CSI plugins are not supported: use a volume plugin, or NFS or CIFS with the local driver"
)
_INSTEAD = {
    "networkdriver": "network plugins are not supported: Shoal has overlay networks (encrypted"
    " on request), bridge, macvlan and ipvlan",
    "ipamdriver": "IPAM plugins are not supported: Shoal assigns addresses itself, from"
    " --subnet and --ip-range or the cluster's --default-addr-pool",
    "authz": "authorization plugins are not supported: Shoal has users with roles (`shoal"
    " access`) and docker-readonly.sock",
    "metricscollector": "metrics plugins are not supported: Shoal serves /metrics for"
    " Prometheus",
    "secretprovider": "secret plugins are not supported: Shoal keeps secrets in its encrypted"
    " store (`docker secret create`)",
    "csicontroller": _CSI,
    "csinode": _CSI,
}


def check_supported(plugin: str, kinds: Collection[str]) -> None:
    """Reject a plugin that is not a volume or log driver."""
    for kind in kinds:
        if kind not in (VOLUME_DRIVER, LOG_DRIVER):
            other = f"{kind} plugins are not supported: Shoal runs volume and log plugins"
            raise Unimplemented(f"plugin {plugin}: {_INSTEAD.get(kind, other)}")
