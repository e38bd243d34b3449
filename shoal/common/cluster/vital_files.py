"""The files that have a spare copy, and what their loss costs. Blocking.

The supervisor repairs them when it starts, and the agent while it runs.
"""

import base64
import re
from collections.abc import Callable, Mapping
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path

import msgspec

from shoal.common.cluster.advertise import Advertised, choice_path, mesh_address
from shoal.common.cluster.known_managers import managers_path
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.data_key_files import plain_key_path, sealed_key_path
from shoal.common.host.mesh_file import mesh_directory
from shoal.common.host.spare_copies import VitalFiles
from shoal.common.host.state_layout import repair_layout
from shoal.common.pki.certificates import load_chain, load_key, public_key_bytes
from shoal.common.pki.identity import CERTIFICATE_FILE, KEY_FILE, ROOTS_FILE, identity_of
from shoal.model.api.host_problems import Remedy
from shoal.model.api.mesh import MeshMembership
from shoal.model.api.problems import Severity
from shoal.model.nodes.state_records import JOURNAL
from shoal.model.validate.mesh import check_membership

_KEY_BYTES = 32
_LONGEST_BRIDGE_PREFIX = 30
_ENGINE_ID = re.compile(rb"[0-9a-f]{64}|[0-9a-f-]{36}|([A-Z2-7]{4}:){11}[A-Z2-7]{4}")
"""Shoal's form, and the two of Docker, whose ID a user may have kept."""

PUT_BACK = Remedy(
    label="Copy the file back from a backup of this host, and restart Shoal",
    command="sudo shoal restart",
)
RESTORE_CLUSTER = Remedy(
    label="If it is the only manager, restore the cluster. Changes since the backup are lost",
    command="sudo shoal restore --force BACKUP",
)
_REJOIN = Remedy(
    label="Or, if the cluster has another manager, leave and join again. That removes this"
    " node's tasks and its copy of the store, and keeps its volumes",
    command="docker swarm leave --force",
)
_NOT_A_NODE = "The host stays out of its cluster, and keeps its containers and volumes."
_RESTART = Remedy(label="Restart Shoal; containers keep running", command="sudo shoal restart")


def identity_files(config: HostConfig) -> VitalFiles:
    directory = Path(config.state) / "identity"
    return VitalFiles(
        {
            directory / KEY_FILE: load_key,
            directory / CERTIFICATE_FILE: load_chain,
            directory / ROOTS_FILE: load_chain,
        },
        _NOT_A_NODE,
        (PUT_BACK, _REJOIN, RESTORE_CLUSTER),
        check_set=lambda key, own, roots: identity_of(
            key_pem=key, certificate_pem=own, roots_pem=roots
        ),
        is_needed=config.manager_secrets.exists,
        is_expected=Path(config.state, JOURNAL).exists,  # leaving deletes it first
    )


def address_file(config: HostConfig) -> VitalFiles:
    configure = Remedy(
        label="Or, without a mesh, set `address` in host.toml to the IP address that the node"
        " had, delete the file, and restart Shoal",
        command="sudo shoal restart",
    )
    return VitalFiles(
        {choice_path(config): partial(msgspec.json.decode, type=Advertised)},
        f"It has the node's IP address, which Shoal does not guess. {_NOT_A_NODE}",
        (PUT_BACK, configure, _REJOIN),
        is_needed=Path(config.state, "identity", KEY_FILE).exists,
    )


def data_key_file(config: HostConfig) -> VitalFiles:
    copy = Remedy(
        label="Copy the file from another manager or a backup of this host, and restart Shoal",
        command="sudo shoal restart",
    )
    return VitalFiles(
        {plain_key_path(config): _check_key},
        "The manager cannot decrypt the cluster's secrets, and does not serve.",
        (copy, RESTORE_CLUSTER),
        is_needed=lambda: not sealed_key_path(config).exists(),
        witness=config.manager_secrets / "etcd-ca.crt",
    )


def etcd_certificate_files(config: HostConfig) -> VitalFiles:
    directory = config.manager_secrets
    return VitalFiles(
        {
            directory / "etcd.key": load_key,
            directory / "etcd.crt": load_chain,
            directory / "etcd-ca.crt": load_chain,
        },
        "This manager's etcd cannot start until another manager issues a new certificate.",
        (PUT_BACK, RESTORE_CLUSTER),
        check_set=_check_pair,
        is_needed=lambda: True,
    )


def bridge_subnet_file(state: Path) -> VitalFiles:
    parsers = {state / "bridge-subnet": parse_bridge_subnet}
    return _made_once(parsers)


def engine_id_file(state: Path) -> VitalFiles:
    parsers = {state / "engine-id": parse_engine_id}
    return _made_once(parsers)


def _made_once(parsers: Mapping[Path, Callable[[bytes], object]]) -> VitalFiles:
    effect = "Shoal makes a new one when it restarts."
    return VitalFiles(parsers, effect, (_RESTART,), Severity.WARNING, is_needed=lambda: True)


def vital_files(config: HostConfig) -> tuple[VitalFiles, ...]:
    """Return all of them, in the order in which they are repaired."""
    mesh, state = mesh_directory(config), Path(config.state)
    return (
        identity_files(config),
        address_file(config),
        etcd_certificate_files(config),
        data_key_file(config),
        bridge_subnet_file(state),
        engine_id_file(state),
        VitalFiles(
            {managers_path(config.state): partial(msgspec.json.decode, type=tuple[str, ...])},
            "The node uses the managers' IP addresses in its journal instead.",
            (
                Remedy(
                    label="Delete the file", command=f"sudo rm -r {managers_path(config.state)}"
                ),
            ),
            Severity.WARNING,
        ),
        VitalFiles(
            {mesh / "membership.json": _check_membership},
            "The node cannot reach the others through the mesh.",
            (Remedy(label="Run `shoal node repair` for this host"),),
            is_needed=lambda: True,
        ),
        VitalFiles(
            {mesh / "private-key": lambda text: _check_key(base64.b64decode(text))},
            "The node cannot reach the others through the mesh.",
            (PUT_BACK, _REJOIN, RESTORE_CLUSTER),
            is_needed=lambda: True,
            is_expected=lambda: bool(mesh_address(config)) and (state / JOURNAL).exists(),
        ),
    )


def repair_vital_files(config: HostConfig) -> None:
    """Restore or report the damaged files. Nothing else may be writing them."""
    damaged = DamagedFiles(config.state, config.run)
    repair_layout(Path(config.state), damaged)
    for files in vital_files(config):
        files.repair(damaged)


def keep_spare_copies(config: HostConfig, *, is_key_verified: bool = False) -> None:
    """Bring the spare copies of the intact files up to date."""
    for files in vital_files(config):
        files.keep_spare(is_verified=is_key_verified)


def why_not_a_node(config: HostConfig) -> str:
    """Return which damaged file keeps this host out of its cluster, or ""."""
    damages = identity_files(config).damages()
    if Path(config.state, "identity", KEY_FILE).exists():
        damages += address_file(config).damages()
    return f"{damages[0]}. For the remedy, run: shoal doctor" if damages else ""


def parse_bridge_subnet(content: bytes) -> str:
    subnet = IPv4Network(content.decode().strip())
    if subnet.prefixlen > _LONGEST_BRIDGE_PREFIX:
        raise ValueError(f"{subnet} has no room for containers")
    return str(subnet)


def parse_engine_id(content: bytes) -> str:
    if not _ENGINE_ID.fullmatch(content.strip()):
        raise ValueError("it is not an ID")
    return content.strip().decode()


def _check_key(key: bytes) -> None:
    if len(key) != _KEY_BYTES or not any(key):
        raise ValueError(f"it is not a key of {_KEY_BYTES} bytes")


def _check_pair(key: bytes, certificate: bytes, _roots: bytes) -> None:
    own = load_chain(certificate)[0]
    if public_key_bytes(own.public_key()) != public_key_bytes(load_key(key).public_key()):
        raise ValueError("the certificate was issued for another key")


def _check_membership(content: bytes) -> None:
    check_membership(msgspec.json.decode(content, type=MeshMembership))
