"""Validates settings for `manager.cluster_objects.cluster` and `docker swarm init`. Pure."""

from collections.abc import Sequence
from ipaddress import IPv4Network

import msgspec

from shoal.model.defaults import with_cluster_defaults
from shoal.model.formats.addresses import network_of
from shoal.model.ids import ClusterID
from shoal.model.objects import Cluster
from shoal.model.spec.cluster import CAConfig, ClusterSpec, InitRequest, RaftConfig
from shoal.model.states import Availability
from shoal.model.validate.container_settings import check_label_names, check_logging
from shoal.model.validate.limits import check_limits
from shoal.model.validate.node import check_availability
from shoal.model.validate.spec_errors import SWARM_WORDING, invalid, unimplemented

MAX_SUBNET_SIZE = 29
"""The longest subnet prefix; a /30 would leave only one IP address for tasks."""
MIN_HEARTBEAT = 500_000_000  # ns
MAX_HEARTBEAT = 60_000_000_000
MIN_CERTIFICATE_LIFE = 3_600_000_000_000  # ns

_TICKS = (
    "the managers' store (etcd) sends a heartbeat every 100 ms and elects another"
    " leader after 500 ms"
)
_WITHOUT_EFFECT = {
    "keep_old_snapshots": "the managers' store (etcd) removes old snapshots by itself",
    "log_entries_for_slow_followers": "the managers' store (etcd) keeps its last 5,000 entries",
    "election_tick": _TICKS,
    "heartbeat_tick": _TICKS,
}


def check_cluster(spec: ClusterSpec) -> None:
    """Refuse invalid or unsupported cluster settings."""
    check_limits(spec)
    if spec.name != "default":
        raise invalid("Name", f'swarm spec must be named "default", not "{spec.name}"')
    check_label_names(spec.labels, "Labels", SWARM_WORDING)
    _check_heartbeat(spec.dispatcher.heartbeat_period)
    _check_raft(spec.raft)
    _check_ca(spec.ca_config)
    driver = spec.task_defaults.log_driver
    if driver is not None:
        path = "TaskDefaults.LogDriver"
        paths = (f"{path}.Name", f"{path}.Options")
        check_logging(driver.name, driver.options, paths, SWARM_WORDING)


def check_init(request: InitRequest) -> None:
    """Refuse a request to create a cluster with invalid or unsupported settings."""
    check_availability(request.availability or Availability.ACTIVE.value)
    if request.data_path_port and not 1024 <= request.data_path_port <= 49151:
        raise invalid("DataPathPort", f"must be 1024 to 49151, not {request.data_path_port}")
    default = Cluster(id=ClusterID(""))
    check_pools(request.default_addr_pool, request.subnet_size or default.subnet_size)
    check_cluster(with_cluster_defaults(request.spec))


def _check_heartbeat(period: int) -> None:
    """Refuse an agent heartbeat interval that is too short or too long.

    A lost node is detected after at least two and a half intervals without a heartbeat.
    """
    if period and not MIN_HEARTBEAT <= period <= MAX_HEARTBEAT:
        raise invalid(
            "Dispatcher.HeartbeatPeriod",
            f"must be between {MIN_HEARTBEAT} (500ms) and {MAX_HEARTBEAT} (1m), or 0 for the"
            f" default of 1s, not {period}",
        )


def _check_raft(raft: RaftConfig) -> None:
    for field in msgspec.structs.fields(RaftConfig):
        if (number := getattr(raft, field.name) or 0) < 0:
            raise invalid(f"Raft.{field.encode_name}", f"must not be negative: {number}")


def raft_warnings(raft: RaftConfig) -> list[str]:
    """Return a warning for each changed Raft setting that has no effect.

    They are not refused, because programs that set up clusters send them.
    """
    return [
        f"Raft.{field.encode_name} {number} has no effect: {_WITHOUT_EFFECT[field.name]}"
        for field in msgspec.structs.fields(RaftConfig)
        if field.name in _WITHOUT_EFFECT
        and (number := getattr(raft, field.name)) not in (None, 0, field.default_factory())
    ]


def _check_ca(config: CAConfig) -> None:
    if config.force_rotate < 0:
        raise invalid("CAConfig.ForceRotate", f"must not be negative: {config.force_rotate}")
    if config.node_cert_expiry and config.node_cert_expiry < MIN_CERTIFICATE_LIFE:
        raise invalid(
            "CAConfig.NodeCertExpiry",
            f"minimum certificate expiry time is: 1h0m0s, not {config.node_cert_expiry} ns",
        )
    if config.external_cas:
        raise unimplemented("CAConfig.ExternalCAs", "external CAs are not supported yet")
    if bool(config.signing_ca_cert) != bool(config.signing_ca_key):
        raise invalid(
            "CAConfig.SigningCACert",
            "a custom CA needs both its certificate and its key (`--ca-cert` and `--ca-key`)",
        )


def check_pools(pools: Sequence[str], size: int) -> None:
    """Refuse invalid address pools, and a subnet size that does not fit into them."""
    if not 0 < size <= MAX_SUBNET_SIZE:
        raise invalid(
            "SubnetSize", f"subnet size is out of range: {size} (1 to {MAX_SUBNET_SIZE})"
        )
    seen: list[IPv4Network] = []
    for position, text in enumerate(pools):
        path = f"DefaultAddrPool[{position}]"
        pool = _parse_pool(text, path)
        if pool.prefixlen > size:
            raise invalid(
                path, f"invalid CIDR: {text}. Subnet size {size} is too small for the pool"
            )
        for other in seen:
            if pool.overlaps(other):
                raise invalid(path, f"invalid CIDR: {text} overlaps with pool {other}")
        seen.append(pool)


def _parse_pool(text: str, path: str) -> IPv4Network:
    try:
        pool = network_of(text)
    except ValueError as error:
        raise invalid(path, f"invalid CIDR address: {text} ({error})") from None
    if not isinstance(pool, IPv4Network):
        raise invalid(path, f"invalid CIDR address: {text} (pools must be IPv4)")
    return pool
