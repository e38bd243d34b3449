"""Puts together what the replicators of a real node work with."""

import asyncio
from collections.abc import Awaitable, Callable

from agent.config import AgentConfig
from agent.disk.tree_sizes import measure_files
from agent.replication.copy import Environment
from agent.replication.peer_client import AgentPeers
from agent.replication.qemu.data_path import QemuDataPath
from agent.replication.state_store import DiskStateStore
from agent.volumes.replication_interface import VolumeHost
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.ports import REPLICATION_PORTS
from shoal.common.pki.identity import Identity
from shoal.common.random_values import SystemIds


def real_environment(
    config: AgentConfig,
    volumes: VolumeHost,
    host: Callable[[], HostConfig],
    identity: Callable[[], Identity],
    require: Callable[[], Awaitable[None]],
) -> Environment:
    """Return the environment; `host` and `identity` are those of the present membership."""
    return Environment(
        data_path=QemuDataPath(
            images=config.host.replicated_volumes / "images",
            run=config.run / "replicated",
            cgroup=f"{config.cgroup_parent}/volumes",
            ports=REPLICATION_PORTS,
        ),
        states=DiskStateStore(
            config.host.replicated_volumes / "states", DamagedFiles(config.state, config.run)
        ),
        peers=AgentPeers(host, identity),
        host=volumes,
        ids=SystemIds(),
        address=lambda: host().own_address,
        require=require,
        measure=lambda directory: asyncio.to_thread(measure_files, directory),
    )
