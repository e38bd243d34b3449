"""Builds the settings of the agent's parts from its configuration and from the machine."""

import os
import platform
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path

import structlog

from agent.api.system import HostInfo
from agent.config import AgentConfig
from agent.disk.state_files import replace
from agent.engine.bundle_preparation import HostFeatures
from agent.engine.engine import EngineSettings
from agent.engine.limits import Machine
from agent.images.on_disk.settings import ImageSettings
from agent.images.registry.endpoints import RegistrySettings
from agent.plugins.settings import PluginSettings
from agent.runtime.oci import cgroups
from agent.runtime.oci.spec.apparmor import set_up_apparmor
from agent.runtime.oci.spec.capabilities import from_mask
from shoal.common.clock import SystemClock
from shoal.common.cluster.vital_files import parse_engine_id
from shoal.common.host import oci_runtimes
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.log_limit import log_limit
from shoal.common.linux.checked_reads import DamagedFile, read_checked
from shoal.common.linux.listings import matching
from shoal.common.linux.mountinfo import filesystem_at, mounts
from shoal.common.random_values import new_hex_id
from shoal.model.nodes import state_records
from shoal.model.services.resources import parse_generic_resources

_log = structlog.get_logger(__name__)

_RECURSIVE_READ_ONLY = (5, 12)
_INITS = ("/usr/bin/tini-static", "/usr/sbin/docker-init", "/usr/bin/docker-init")


def plugin_settings(config: AgentConfig, engine: EngineSettings) -> PluginSettings:
    return PluginSettings(
        state=config.state.resolve() / state_records.PLUGINS,
        run=config.run / "managed-plugins",
        cgroup_parent=config.cgroup_parent,
        cgroup_v2=engine.host_features.cgroup_v2,
        capabilities=engine.host_features.capabilities,
    )


def image_settings(host: HostConfig) -> ImageSettings:
    registries = RegistrySettings(
        insecure=host.insecure_registries,
        mirrors=host.registry_mirrors,
        credential_helpers=host.credential_helpers,
    )
    return ImageSettings(registries=registries, policy=host.signature_policy)


def installed_runtimes(requested: str, hierarchies: cgroups.Hierarchies) -> Mapping[str, str]:
    """Map installed OCI runtimes to their versions, default runtime first."""
    found = oci_runtimes.installed_versions()
    default = oci_runtimes.choose_default(found, v2=hierarchies.v2, configured=requested)
    if requested and requested != default:
        _log.warning("default_runtime is not installed", requested=requested, instead=default)
    return {default: found.get(default, ""), **found}


def engine_settings(
    config: AgentConfig, hierarchies: cgroups.Hierarchies, runtimes: tuple[str, ...]
) -> EngineSettings:
    return EngineSettings(
        directory=config.containers,
        bundles=config.run / "containers",
        networks=config.networks,
        instance=config.host.instance,
        host_features=_host_features(config, hierarchies, runtimes),
    )


def _host_features(
    config: AgentConfig, hierarchies: cgroups.Hierarchies, runtimes: tuple[str, ...]
) -> HostFeatures:
    return HostFeatures(
        cgroup_parent=config.cgroup_parent,
        cgroup_v2=hierarchies.v2,
        log_limit=log_limit(config.host),
        init=_init(),
        capabilities=_capabilities(),
        recursive_read_only=kernel_version() >= _RECURSIVE_READ_ONLY,
        machine=Machine(
            cpus=os.cpu_count() or 1,
            numa_nodes=len(matching(Path("/sys/devices/system/node"), "node[0-9]*")) or 1,
            unsupported_limits=cgroups.unsupported_limits(hierarchies),
            runtimes=runtimes,
            apparmor=set_up_apparmor(),
            selinux=Path("/sys/fs/selinux/enforce").exists(),
        ),
    )


def _init() -> str:
    return next((path for path in _INITS if Path(path).exists()), "")


def _capabilities() -> tuple[str, ...]:
    """Return the capabilities that containers can get: the bounding set of this process."""
    lines = Path("/proc/self/status").read_text().splitlines()
    mask = next(line.split()[1] for line in lines if line.startswith("CapBnd:"))
    return from_mask(int(mask, 16))


def kernel_version() -> tuple[int, int]:
    """Return the running kernel's major and minor version."""
    major, minor = platform.release().split(".")[:2]
    return int(major), int(re.sub(r"\D.*", "", minor))


def host_info(
    config: AgentConfig, features: HostFeatures, runtimes: Mapping[str, str], clock: SystemClock
) -> HostInfo:
    return HostInfo(
        identity=_engine_id(config),
        hostname=config.host.hostname,
        labels=config.host.labels,
        generic_resources=parse_generic_resources(config.host.generic_resources),
        root=str(config.state),
        filesystem=filesystem_at(config.state.resolve(), mounts()),
        cgroup_v2=features.cgroup_v2,
        apparmor=features.machine.apparmor,
        unsupported_limits=features.machine.unsupported_limits,
        runtimes=runtimes,
        conmon=_version("conmon"),
        init=_init(),
        started_at=clock.now(),
    )


def _engine_id(config: AgentConfig) -> str:
    """Return the id that `docker info` shows for this host; created at the first start."""
    file, new = config.state / "engine-id", new_hex_id()
    try:
        return read_checked(file, parse_engine_id)
    except FileNotFoundError:
        replace(file, new.encode())
    except DamagedFile as damage:
        effect = "`docker info` shows a new ID for this host. The node's ID is the same."
        if DamagedFiles(config.state, config.run).set_aside(damage, effect):
            replace(file, new.encode())
    return new


def _version(program: str) -> str:
    try:
        done = subprocess.run(
            [program, "--version"], capture_output=True, text=True, check=False, timeout=5
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    first = done.stdout.partition("\n")[0].split()
    return first[2] if len(first) > 2 else ""
