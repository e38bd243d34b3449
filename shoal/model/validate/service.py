"""Validate the spec of a service: name, mode, update settings, ports. Pure.

The task template is checked by `task`, conflicts with other objects (names, published ports) by
`manager.cluster_objects`, which calls this before it writes anything.
"""

import re
from collections import Counter

from shoal.model import shoal_labels
from shoal.model.apps.members.label import CLUSTER_LABEL, cluster_correction
from shoal.model.apps.names import SERVICE_NAME_LENGTH
from shoal.model.canary import settings as canary
from shoal.model.defaults import Mode, is_job, mode_of
from shoal.model.services import assets
from shoal.model.spec.service import (
    EndpointSpec,
    PortConfig,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import FailureAction, UpdateOrder
from shoal.model.validate.autoscaling import check_autoscaling
from shoal.model.validate.container_settings import check_label_names, check_shoal_labels
from shoal.model.validate.endpoint_options import check_endpoint_options
from shoal.model.validate.limits import check_limits
from shoal.model.validate.sidecars import check_sidecar
from shoal.model.validate.spec_errors import SWARM_WORDING, invalid
from shoal.model.validate.task import check_networks, check_task
from shoal.model.volumes.dump_settings import DumpSettings

MAX_REPLICAS = 1_000_000
_NAME = re.compile(r"[a-zA-Z0-9](?:[\w-]*[A-Za-z0-9])?", re.ASCII)
_MODES = ("Replicated", "Global", "ReplicatedJob", "GlobalJob")
_PROTOCOLS = ("tcp", "udp", "sctp")
_PUBLISH_MODES = ("ingress", "host")
_RESOLUTION_MODES = ("vip", "dnsrr")
_NO_RESOLUTION = 'invalid resolution mode: "{}"'


def check_service(spec: ServiceSpec) -> None:
    """Refuse a spec that is invalid or not supported."""
    check_limits(spec)
    check_service_name(spec.name)
    check_label_names(spec.labels, "Labels", SWARM_WORDING)
    _check_labels(spec)
    check_mode(spec.mode)
    check_task(spec.task_template, spec.name, spec.labels)
    check_networks(spec.networks, "Networks")
    check_endpoint_options(spec)
    check_sidecar(spec)
    check_autoscaling(spec)
    _check_assets(spec.task_template.container_spec or ContainerSpec())
    if is_job(spec) and spec.update_config is not None:
        raise invalid(
            "UpdateConfig",
            "Jobs may not have an update config: changing a job, or `service update"
            " --force`, runs it again",
        )
    if spec.update_config is not None:
        _check_update(spec.update_config, "UpdateConfig")
    if spec.rollback_config is not None:
        # Stack files repeat `rollback` here. As in Swarm, a failed rollback then pauses.
        _check_update(spec.rollback_config, "RollbackConfig")
    if spec.endpoint_spec is not None:
        check_endpoint(spec.endpoint_spec)


def _check_assets(container: ContainerSpec) -> None:
    field = f"TaskTemplate.ContainerSpec.Labels.{assets.ASSETS_LABEL}"
    text = container.labels.get(assets.ASSETS_LABEL, assets.OFF)
    if correction := assets.folder_correction(text):
        raise invalid(field, f"{text[:100]!r}: {correction}")
    folder = assets.assets_folder(container)
    mount = assets.mount_with(container, folder) if folder else None
    if mount is not None and mount.type != "image":
        raise invalid(
            field,
            f"the mount at {mount.target} has the assets folder {folder}, so no release has its"
            " own files there: copy them into the image, or mount the project's folder"
            " with :ro",
        )


def _check_labels(spec: ServiceSpec) -> None:
    """Refuse `shoal.` labels that this service does not support."""
    check_shoal_labels(spec.labels, shoal_labels.OF_SERVICES)
    for name, value in spec.labels.items():
        if name.startswith(canary.PREFIX) and (fix := canary.label_correction(name, value)):
            raise invalid(f"Labels.{name}", f"{value!r}: {fix}")
        if name == CLUSTER_LABEL and (fix := cluster_correction(value)):
            raise invalid(f"Labels.{name}", f"{value!r}: {fix}")
    if shoal_labels.REBALANCE in spec.labels and mode_of(spec) is not Mode.REPLICATED:
        raise invalid(f"Labels.{shoal_labels.REBALANCE}", "only replicated services move tasks")
    dump = DumpSettings.of(spec.labels)
    if dump.dump and not dump.load:
        raise invalid(
            f"Labels.{shoal_labels.DUMP_COMMAND}",
            f"a dump command needs the label {shoal_labels.LOAD_COMMAND}: a command that loads"
            " the dump from its standard input",
        )


def check_service_name(name: str) -> None:
    """Refuse a name that is not a valid DNS name."""
    if not name:
        raise invalid("Name", "a name must be given")
    if len(name) > SERVICE_NAME_LENGTH:
        raise invalid(
            "Name", f"name must be {SERVICE_NAME_LENGTH} characters or fewer, not {len(name)}"
        )
    if not _NAME.fullmatch(name):
        raise invalid(
            "Name",
            f"name must be valid as a DNS name component, not {name!r}: letters, digits, '-'"
            " and '_', beginning and ending with a letter or digit",
        )


def check_mode(mode: ServiceMode) -> None:
    """Refuse several modes at once, and numbers that are out of range."""
    given = (mode.replicated, mode.global_, mode.replicated_job, mode.global_job)
    named = [name for name, value in zip(_MODES, given, strict=True) if value is not None]
    if len(named) > 1:
        raise invalid("Mode", f"must specify only one service mode, not {', '.join(named)}")
    job = mode.replicated_job
    for path, count in (
        ("Replicated.Replicas", mode.replicated.replicas if mode.replicated else None),
        ("ReplicatedJob.MaxConcurrent", job.max_concurrent if job else None),
        ("ReplicatedJob.TotalCompletions", job.total_completions if job else None),
    ):
        if count is not None and not 0 <= count <= MAX_REPLICAS:
            raise invalid(f"Mode.{path}", f"must be between 0 and {MAX_REPLICAS}, not {count}")


def _check_update(config: UpdateConfig, path: str) -> None:
    for name, value in (
        ("Parallelism", config.parallelism),
        ("Delay", config.delay),
        ("Monitor", config.monitor),
    ):
        if value < 0:
            raise invalid(
                f"{path}.{name}", f"update-{name.lower()} cannot be negative: {value}"
            )
    if not 0 <= config.max_failure_ratio <= 1:
        raise invalid(
            f"{path}.MaxFailureRatio",
            "update-maxfailureratio cannot be less than 0 or bigger than 1:"
            f" {config.max_failure_ratio}",
        )
    message = "unrecognized update failure action {}: it"
    _check_choice(config.failure_action, f"{path}.FailureAction", tuple(FailureAction), message)
    message = "unrecognized update order {}: it"
    _check_choice(config.order, f"{path}.Order", tuple(UpdateOrder), message)


def _check_choice(word: str, path: str, known: tuple[str, ...], message: str = "'{}'") -> None:
    """Refuse a value that is not in `known`. `message` formats it for the error."""
    if word and word not in known:
        listed = ", ".join(str(choice) for choice in known)
        raise invalid(path, f"{message.format(word)} is not one of {listed}")


def check_endpoint(endpoint: EndpointSpec) -> None:
    """Refuse invalid or duplicate ports, and ports that the resolution mode cannot publish."""
    _check_choice(endpoint.mode, "EndpointSpec.Mode", _RESOLUTION_MODES, _NO_RESOLUTION)
    published: Counter[tuple[str, int, str]] = Counter()
    for position, port in enumerate(endpoint.ports):
        path = f"EndpointSpec.Ports[{position}]"
        _check_port(port, path)
        protocol, mode = port.protocol or "tcp", port.publish_mode or "ingress"
        if endpoint.mode == "dnsrr" and mode == "ingress":
            raise invalid(
                path, "port published with ingress mode can't be used with dnsrr mode"
            )
        published[protocol, port.published_port, mode] += 1
        if port.published_port and published[protocol, port.published_port, mode] > 1:
            raise invalid(
                f"{path}.PublishedPort",
                f"duplicate published ports provided: {port.published_port}/{protocol}",
            )


def _check_port(port: PortConfig, path: str) -> None:
    _check_choice(port.protocol, f"{path}.Protocol", _PROTOCOLS)
    _check_choice(port.publish_mode, f"{path}.PublishMode", _PUBLISH_MODES)
    if not 1 <= port.target_port <= 65535:
        raise invalid(
            f"{path}.TargetPort", f"must be between 1 and 65535, not {port.target_port}"
        )
    if not 0 <= port.published_port <= 65535:
        raise invalid(
            f"{path}.PublishedPort", f"must be between 0 and 65535, not {port.published_port}"
        )
