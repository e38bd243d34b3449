"""`shoal backup verify`: restores a backup into a temporary etcd and compares it."""

import asyncio
from collections.abc import AsyncIterable

from manager.backup.cluster.snapshot import (
    Snapshot,
    read_snapshot,
    stored_records,
    write_records,
)
from manager.backup.cluster.temporary_etcd import scratch_member
from manager.ca.cluster_secrets import open_secrets
from manager.ca.rotation_steps import signing_ca
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.lookup import visible_networks, visible_payloads
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal import __version__
from shoal.common.host.config import HostConfig
from shoal.common.host.release_files import newest_format
from shoal.model.cluster_backups import Verification
from shoal.model.errors import Internal, InvalidArgument
from shoal.model.formats.units import parse_size
from shoal.model.releases import check_format


async def verify(
    config: HostConfig, chunks: AsyncIterable[bytes], running: View
) -> Verification:
    """Raise unless the snapshot can be restored on this host."""
    snapshot = await checked_snapshot(config, chunks)
    async with scratch_member(config) as kv:
        await write_records(kv, snapshot.records)
        if await stored_records(kv) != snapshot.records:
            raise InvalidArgument("the restored store differs from the backup")
    cluster = running.cluster()
    if cluster is None or cluster.id != snapshot.cluster.id:
        return Verification(contents=snapshot.contents())
    return Verification(
        contents=snapshot.contents(),
        differences=differences(snapshot.memory, running),
        has_old_ca=cluster.root_ca != snapshot.cluster.root_ca,
    )


async def checked_snapshot(config: HostConfig, chunks: AsyncIterable[bytes]) -> Snapshot:
    """Read a snapshot, and check that its data key decrypts all sealed values."""
    snapshot = await read_snapshot(chunks, parse_size(config.store_quota))
    newest = await asyncio.to_thread(newest_format, config)
    check_format(__version__, newest, snapshot.memory.format)
    try:
        await asyncio.to_thread(_open_sealed_values, snapshot)
    except (Internal, ValueError) as error:
        raise InvalidArgument(f"the backup cannot be used: {error}") from error
    return snapshot


def _open_sealed_values(snapshot: Snapshot) -> None:
    sealer, cluster = Sealer(snapshot.header.data_key), snapshot.cluster
    signing_ca(cluster, open_secrets(sealer, cluster.id, cluster.sealed))
    for secret in snapshot.memory.secrets():
        secret_bytes(sealer, secret)
    for service in snapshot.memory.services():
        if service.registry_auth:
            registry_auth_of(sealer, service)


def differences(backup: View, running: View) -> tuple[str, ...]:
    """List the objects created, changed or removed since the backup."""
    before, now = _definitions(backup), _definitions(running)

    def change(name: str) -> str:
        if name not in before:
            return "created"
        return "changed" if name in now else "removed"

    return tuple(
        f"{name}: {change(name)}"
        for name in sorted(before.keys() | now.keys())
        if before.get(name) != now.get(name)
    )


def _definitions(view: View) -> dict[str, object]:
    cluster = view.cluster()
    return {
        "cluster settings": cluster.spec if cluster is not None else None,
        **{f"node {node.name}": (node.id, node.spec) for node in view.nodes()},
        **{
            f"service {service.spec.name}": (service.id, service.spec)
            for service in view.services()
        },
        **{f"network {network.name}": network.id for network in visible_networks(view)},
        **{f"secret {secret.name}": secret.id for secret in visible_payloads(view.secrets())},
        **{f"config {config.name}": config.id for config in visible_payloads(view.configs())},
    }
