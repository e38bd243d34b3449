"""Validate the container spec of a service: image, environment, mounts, health check. Pure.

Called by `task`. Rules shared with `docker run` containers are in `container_settings` and
`mounts`. The agent does host-specific checks, such as whether a bind source exists.
"""

from collections.abc import Mapping

import msgspec

from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.services.template import Context, expand_container
from shoal.model.spec.task import ContainerSpec, Privileges
from shoal.model.validate import container_settings
from shoal.model.validate.mounts import check_mounts
from shoal.model.validate.references import check_references
from shoal.model.validate.spec_errors import SWARM_WORDING, invalid, unimplemented

CONTAINER = "TaskTemplate.ContainerSpec"


def check_container(spec: ContainerSpec, service_name: str, labels: Mapping[str, str]) -> None:
    """Refuse a container that is invalid or not supported."""
    _check_image(spec.image, f"{CONTAINER}.Image")
    container_settings.check_environment(spec.env, f"{CONTAINER}.Env", SWARM_WORDING)
    try:
        expanded = expand_container(
            spec, Context(service_name=service_name, service_labels=labels)
        )
    except InvalidArgument as error:
        raise invalid(CONTAINER, str(error)) from error
    container_settings.check_hostname(expanded.hostname, f"{CONTAINER}.Hostname", SWARM_WORDING)
    check_mounts(expanded.mounts, f"{CONTAINER}.Mounts", SWARM_WORDING)
    for position, mount in enumerate(spec.mounts):
        if mount.type == "image":
            _check_image(mount.source, f"{CONTAINER}.Mounts[{position}].Source")
    _check_process(spec)
    _check_name_resolution(spec)
    if spec.privileges is not None:
        _check_privileges(spec.privileges)
    _check_unsupported(spec)
    check_references(spec)


def _check_image(image: str, path: str) -> None:
    if not image:
        raise invalid(path, "image reference must be provided")
    try:
        parse_reference(image)
    except InvalidArgument as error:
        raise invalid(path, f'"{image}" is not a valid repository/tag: {error}') from error


def _check_process(spec: ContainerSpec) -> None:
    """Check the settings of the main process, and how it is stopped."""
    container_settings.check_label_names(spec.labels, f"{CONTAINER}.Labels", SWARM_WORDING)
    container_settings.check_directory(spec.dir, f"{CONTAINER}.Dir", SWARM_WORDING)
    container_settings.check_signal(spec.stop_signal, f"{CONTAINER}.StopSignal", SWARM_WORDING)
    if spec.stop_grace_period is not None and spec.stop_grace_period < 0:
        raise invalid(
            f"{CONTAINER}.StopGracePeriod", f"must not be negative: {spec.stop_grace_period}"
        )
    if spec.healthcheck is not None:
        container_settings.check_health(
            spec.healthcheck, f"{CONTAINER}.Healthcheck", SWARM_WORDING
        )
    container_settings.check_oom_score(
        spec.oom_score_adj, f"{CONTAINER}.OomScoreAdj", SWARM_WORDING
    )
    container_settings.check_ulimits(spec.ulimits, f"{CONTAINER}.Ulimits", SWARM_WORDING)
    container_settings.check_sysctls(spec.sysctls, f"{CONTAINER}.Sysctls", SWARM_WORDING)
    for name, given in (
        ("CapabilityAdd", spec.capability_add),
        ("CapabilityDrop", spec.capability_drop),
    ):
        container_settings.check_capabilities(given, f"{CONTAINER}.{name}", SWARM_WORDING)


def _check_name_resolution(spec: ContainerSpec) -> None:
    """Check entries of /etc/hosts and resolv.conf."""
    for position, entry in enumerate(spec.hosts):
        path, words = f"{CONTAINER}.Hosts[{position}]", entry.split()
        if len(words) < 2:
            raise invalid(path, f"{entry!r} must be an address and a name")
        container_settings.check_extra_host(words[1], words[0], path, SWARM_WORDING)
    dns, path = spec.dns_config, f"{CONTAINER}.DNSConfig"
    if dns is not None:
        container_settings.check_name_servers(
            dns.nameservers, f"{path}.Nameservers", SWARM_WORDING
        )
        container_settings.check_resolver_words(dns.search, f"{path}.Search", SWARM_WORDING)
        container_settings.check_resolver_words(dns.options, f"{path}.Options", SWARM_WORDING)


def _check_privileges(privileges: Privileges) -> None:
    path = f"{CONTAINER}.Privileges"
    if privileges.credential_spec:
        raise unimplemented(f"{path}.CredentialSpec", "credential specs are for Windows only")
    labels = privileges.selinux_context
    if labels is not None and (labels.user or labels.role or labels.type or labels.level):
        raise unimplemented(f"{path}.SELinuxContext", "SELinux labels are not supported yet")
    seccomp = privileges.seccomp
    if seccomp is not None and seccomp.mode not in ("", "default", "unconfined", "custom"):
        raise invalid(
            f"{path}.Seccomp.Mode",
            f"{seccomp.mode!r} is not one of default, unconfined, custom",
        )
    if seccomp is not None and (seccomp.mode == "custom") != bool(seccomp.profile):
        raise invalid(f"{path}.Seccomp.Profile", "must be given with mode custom and only then")
    if seccomp is not None and seccomp.profile:
        _check_profile(seccomp.profile, f"{path}.Seccomp.Profile")
    armor = privileges.app_armor
    if armor is not None and armor.mode not in ("", "default", "disabled"):
        raise invalid(
            f"{path}.AppArmor.Mode", f"{armor.mode!r} is not one of default, disabled"
        )


def _check_profile(profile: bytes, path: str) -> None:
    try:
        msgspec.json.decode(profile, type=dict[str, object])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise invalid(path, f"must be a profile in JSON: {error}") from error


def _check_unsupported(spec: ContainerSpec) -> None:
    """Refuse settings that are valid in Swarm but not supported."""
    if spec.isolation not in ("", "default"):
        raise unimplemented(
            f"{CONTAINER}.Isolation", f"isolation {spec.isolation!r} is for Windows only"
        )
