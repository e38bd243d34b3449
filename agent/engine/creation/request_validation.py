"""Validate a container request before anything is created. Pure.

Messages are Docker's where it has one. Checks shared with services are in
`shoal.model.validate.container_settings` and `mounts`. Host-dependent settings, such as devices
and bind sources, are checked later, in `container_create` and at start.
"""

import re

from agent.engine import restart_policy
from agent.engine.limits import Machine, check_limits
from agent.engine.networks import etc_files, published_ports
from agent.runtime.oci.spec import bundle, resources
from agent.runtime.oci.spec.security import security
from shoal.model.container import ContainerConfig, DeviceMapping, HostConfig
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.validate import container_settings
from shoal.model.validate.mounts import check_mounts
from shoal.model.validate.spec_errors import ENGINE_WORDING

_MAC = re.compile(r"[0-9A-Fa-f]{2}(?:[:-][0-9A-Fa-f]{2}){5}")


def check(config: ContainerConfig, host: HostConfig, machine: Machine, *, init: bool) -> None:
    """Reject an invalid request. `init`: whether the host has an init program."""
    restart_policy.check(host.restart_policy)
    check_mounts(host.mounts, "HostConfig.Mounts", ENGINE_WORDING)
    _check_log_driver(host)
    published_ports.port_bindings(config, host)
    bundle.check_supported(host, init=init)
    _check_config(config)
    _check_host_config(config, host)
    if host.runtime not in ("runc", "oci", *machine.runtimes):
        raise InvalidArgument(f"unknown or invalid runtime name: {host.runtime}")
    _check_kernel(host)
    _check_dns(host)
    check_limits(host, machine)
    _check_namespaces(host)
    label = security(host.security_opt).lsm_options.get("SELinux")
    if label and machine.selinux:  # otherwise it is ignored, as with Docker
        raise Unimplemented(f"security option {label!r}: SELinux is not supported yet")


def _check_config(config: ContainerConfig) -> None:
    container_settings.check_directory(config.working_dir, "WorkingDir", ENGINE_WORDING)
    container_settings.check_environment(config.env or (), "Env", ENGINE_WORDING)
    container_settings.check_label_names(config.labels, "Labels", ENGINE_WORDING)
    container_settings.check_hostname(config.hostname, "Hostname", ENGINE_WORDING)
    container_settings.check_hostname(config.domainname, "Domainname", ENGINE_WORDING)
    container_settings.check_signal(config.stop_signal, "StopSignal", ENGINE_WORDING)
    if config.healthcheck is not None:
        container_settings.check_health(config.healthcheck, "Healthcheck", ENGINE_WORDING)
    for key in config.exposed_ports:
        published_ports.parse_port(key)
    if config.mac_address:
        _check_mac(config.mac_address)
    if config.stop_timeout is not None and config.stop_timeout < -1:
        raise InvalidArgument(
            f"StopTimeout must be seconds, or -1 for no limit: {config.stop_timeout}",
            field="StopTimeout",
        )


def _check_host_config(config: ContainerConfig, host: HostConfig) -> None:
    if "" in host.annotations:
        raise InvalidArgument(
            "invalid Annotations: the empty string is not permitted as an annotation key",
            field="HostConfig.Annotations",
        )
    if host.uts_mode == "host" and config.hostname:
        raise InvalidArgument(
            "conflicting options: hostname and the UTS mode", field="Config.Hostname"
        )
    if host.auto_remove and host.restart_policy.name != "no":
        raise InvalidArgument("can't create 'AutoRemove' container with restart policy")
    if not host.cgroup_parent.isprintable():
        raise InvalidArgument(
            f"invalid cgroup parent: {host.cgroup_parent!r}", field="HostConfig.CgroupParent"
        )


def _check_log_driver(host: HostConfig) -> None:
    log, path = host.log_config, "HostConfig.LogConfig"
    container_settings.check_logging(
        log.type, log.config, (f"{path}.Type", f"{path}.Config"), ENGINE_WORDING
    )


def _check_kernel(host: HostConfig) -> None:
    """Validate kernel settings: capabilities, ulimits, sysctls, devices."""
    path = "HostConfig"
    container_settings.check_capabilities(host.cap_add or (), f"{path}.CapAdd", ENGINE_WORDING)
    container_settings.check_capabilities(
        host.cap_drop or (), f"{path}.CapDrop", ENGINE_WORDING
    )
    container_settings.check_ulimits(host.ulimits or (), f"{path}.Ulimits", ENGINE_WORDING)
    container_settings.check_sysctls(host.sysctls, f"{path}.Sysctls", ENGINE_WORDING)
    container_settings.check_oom_score(
        host.oom_score_adj, f"{path}.OomScoreAdj", ENGINE_WORDING
    )
    for rule in host.device_cgroup_rules or ():
        resources.device_rule(rule)
    for number, device in enumerate(host.devices):
        _check_device(device, f"{path}.Devices[{number}]")


def _check_device(device: DeviceMapping, path: str) -> None:
    for name, device_path in (
        ("PathOnHost", device.path_on_host),
        ("PathInContainer", device.path_in_container or device.path_on_host),
    ):
        if not device_path.startswith("/") or ".." in device_path.split("/"):
            raise InvalidArgument(
                f"{device_path!r} is not an absolute path of a device", field=f"{path}.{name}"
            )
    if set(device.cgroup_permissions) - set("rwm"):
        raise InvalidArgument(
            f"invalid device mode: {device.cgroup_permissions}: only r, w and m are allowed",
            field=f"{path}.CgroupPermissions",
        )


def _check_dns(host: HostConfig) -> None:
    """Check DNS settings and `--add-host`."""
    container_settings.check_name_servers(host.dns, "HostConfig.Dns", ENGINE_WORDING)
    container_settings.check_resolver_words(
        host.dns_search, "HostConfig.DnsSearch", ENGINE_WORDING
    )
    container_settings.check_resolver_words(
        host.dns_options, "HostConfig.DnsOptions", ENGINE_WORDING
    )
    for number, entry in enumerate(host.extra_hosts or ()):
        name, address = etc_files.extra_host(entry)
        container_settings.check_extra_host(
            name, address, f"HostConfig.ExtraHosts[{number}]", ENGINE_WORDING
        )


def _check_namespaces(host: HostConfig) -> None:
    """Validate the namespace modes."""
    for name, mode, known in (
        ("PID", host.pid_mode, ("", "host", "private")),
        ("IPC", host.ipc_mode, ("", "none", "private", "shareable", "host")),
        ("UTS", host.uts_mode, ("", "host")),
        ("cgroup namespace", host.cgroupns_mode, ("", "private", "host")),
    ):
        of_container = name in ("PID", "IPC") and mode.startswith("container:")
        if mode not in known and not (of_container and mode != "container:"):
            raise InvalidArgument(f"invalid {name} mode: {mode}", field="HostConfig")


def _check_mac(text: str) -> None:
    if not _MAC.fullmatch(text):
        raise InvalidArgument(f"{text} is not a valid mac address", field="MacAddress")
