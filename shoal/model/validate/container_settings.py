"""Validate settings that services and containers of `docker run` share. Pure.

Each function takes the field's path and the `Wording` of its API (Swarm or Engine). Called by
`container` for services, and by `agent.engine.creation.request_validation` for `docker run`
containers and again for tasks.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Protocol

from shoal.model.container import HealthConfig
from shoal.model.errors import InvalidArgument
from shoal.model.formats import signals
from shoal.model.formats.addresses import is_ip_address
from shoal.model.logs.options import logging_fault
from shoal.model.services.linux import RLIMITS, capability
from shoal.model.shoal_labels import PREFIX, Check, label_correction
from shoal.model.validate.spec_errors import Wording, invalid

HOST_GATEWAY = "host-gateway"
"""An `--add-host` value that stands for the host's IP address as seen from the container."""

_EXTRA_HOST_NAMES = re.compile(r"[\w*][\w.* -]*", re.ASCII)  # a line may have several
_HOSTNAME = re.compile(r"[!\"$-~]+")  # allowed in /etc/hosts; the kernel allows any name
_MAX_HOSTNAME = 64  # limit of the kernel
_MIN_INTERVAL = 1_000_000  # ns
_SYSCTL = re.compile(r"[a-zA-Z0-9_-]+(?:[./][a-zA-Z0-9_-]+)+", re.ASCII)
_IPC_WORDS = """
kernel.msgmax kernel.msgmnb kernel.msgmni kernel.sem kernel.shmall kernel.shmmax kernel.shmmni
kernel.shm_rmid_forced kernel.domainname
"""
_IPC_SYSCTLS = frozenset(_IPC_WORDS.split())


class Ulimit(Protocol):
    """A resource limit in either the Swarm or the Engine API."""

    @property
    def name(self) -> str: ...
    @property
    def soft(self) -> int: ...
    @property
    def hard(self) -> int: ...


def is_docker_network_option(option: str) -> bool:
    """Whether a network option may have an effect. Others are kept like labels."""
    return option.startswith("com.docker.network.")


def check_environment(entries: Iterable[str], path: str, wording: Wording) -> None:
    """Refuse variables that are neither `NAME=value` nor `NAME`."""
    for position, entry in enumerate(entries):
        if not entry.partition("=")[0]:
            raise wording.invalid(
                f"{path}[{position}]", f"invalid environment variable: {entry}"
            )


def check_hostname(name: str, path: str, wording: Wording) -> None:
    """Refuse an invalid hostname; "" is valid."""
    if name and not (_HOSTNAME.fullmatch(name) and len(name) <= _MAX_HOSTNAME):
        raise wording.invalid(
            path,
            f"invalid hostname format: {name!r}: up to {_MAX_HOSTNAME} letters, digits and"
            " punctuation except '#', without spaces",
        )


def check_directory(text: str, path: str, wording: Wording) -> None:
    """Refuse a working directory that is not absolute."""
    if text and not text.startswith("/"):
        raise wording.invalid(
            path,
            f"the working directory '{text}' is invalid, it needs to be an absolute path",
        )


def check_signal(text: str, path: str, wording: Wording) -> None:
    """Refuse an unknown signal; "" is valid."""
    try:
        signals.parse(text)
    except InvalidArgument as error:
        raise wording.invalid(path, str(error)) from error


def check_health(health: HealthConfig, path: str, wording: Wording) -> None:
    """Refuse a health check that cannot run."""
    for name, value in (
        ("Interval", health.interval),
        ("Timeout", health.timeout),
        ("StartPeriod", health.start_period),
        ("StartInterval", health.start_interval),
    ):
        if value and value < _MIN_INTERVAL:
            raise wording.invalid(
                f"{path}.{name}", f"{name} in Healthcheck cannot be less than 1ms"
            )
    if health.retries < 0:
        raise wording.invalid(
            f"{path}.Retries", f"Retries in Healthcheck cannot be negative: {health.retries}"
        )
    kind = health.test[0] if health.test else "NONE"
    if kind not in ("NONE", "CMD", "CMD-SHELL"):
        raise wording.invalid(
            f"{path}.Test", f"unknown health check type {kind!r}: use NONE, CMD or CMD-SHELL"
        )
    if kind != "NONE" and len(health.test) < 2:
        raise wording.invalid(f"{path}.Test", f"{kind} must be followed by a command")


def check_ulimits(limits: Iterable[Ulimit], path: str, wording: Wording) -> None:
    """Refuse unknown resource limits, and soft limits above the hard one; -1 means no limit."""
    for position, limit in enumerate(limits):
        below = f"{path}[{position}]"
        if limit.name not in RLIMITS:
            raise wording.invalid(f"{below}.Name", f"invalid ulimit type: {limit.name}")
        if min(limit.soft, limit.hard) < -1:
            raise wording.invalid(
                below, f"ulimit {limit.name} must be a number, or -1 for no limit"
            )
        if limit.hard != -1 and not 0 <= limit.soft <= limit.hard:
            raise wording.invalid(
                below,
                "ulimit soft limit must be less than or equal to hard limit:"
                f" {limit.soft} > {limit.hard}",
            )


def check_capabilities(names: Iterable[str], path: str, wording: Wording) -> None:
    """Refuse unknown capabilities. Valid are names with or without `CAP_`, and `ALL`."""
    for position, name in enumerate(names):
        if capability(name) is None:
            field = path.rpartition(".")[2]
            raise wording.invalid(
                f"{path}[{position}]", f'invalid {field}: unknown capability: "{name}"'
            )


def check_extra_host(name: str, address: str, path: str, wording: Wording) -> None:
    """Refuse an invalid entry of `--add-host`."""
    if not _EXTRA_HOST_NAMES.fullmatch(name):
        raise wording.invalid(
            path, f'bad format for add-host: "{name}" is not a valid host name'
        )
    if address != HOST_GATEWAY and not _is_address(address):
        raise wording.invalid(path, f'invalid IP address in add-host: "{address}"')


def extra_hosts(line: str) -> list[str]:
    """Convert a line of hosts(5), `IP name alias... # comment`, to `name:IP` for each name.

    Swarm reads only the first name, so an invalid alias is skipped.
    """
    address, *names = line.partition("#")[0].split()
    return [f"{name}:{address}" for name in names if _EXTRA_HOST_NAMES.fullmatch(name)]


def check_name_servers(servers: Iterable[str], path: str, wording: Wording) -> None:
    """Refuse name servers that are not IP addresses."""
    for position, server in enumerate(servers):
        if not _is_address(server):
            raise wording.invalid(
                f"{path}[{position}]",
                f"invalid IP address: {server}: DNS servers must be IP addresses",
            )


def check_resolver_words(words: Iterable[str], path: str, wording: Wording) -> None:
    """Refuse search domains or options that do not fit into a line of resolv.conf."""
    for position, word in enumerate(words):
        if not (word.isascii() and word.isprintable()):
            raise wording.invalid(f"{path}[{position}]", f"{word!r} must be one line of ASCII")


def check_sysctls(names: Iterable[str], path: str, wording: Wording) -> None:
    """Refuse sysctls that are not namespaced per container."""
    for name in names:
        dotted = name.replace("/", ".")
        inside = dotted.startswith(("net.", "fs.mqueue.")) or dotted in _IPC_SYSCTLS
        if not (inside and _SYSCTL.fullmatch(name)):
            raise wording.invalid(
                f"{path}.{name}",
                f"sysctl {name!r} is not in a separate kernel namespace: net.*, fs.mqueue.*"
                " and those of the IPC namespace can be set",
            )


def check_logging(
    driver: str, options: Mapping[str, str], paths: tuple[str, str], wording: Wording
) -> None:
    """Refuse an invalid log driver or option. `paths` are the paths of the two fields."""
    found = logging_fault(driver, options)
    if found is None:
        return
    path = f"{paths[1]}.{found.option}" if found.option else paths[0]
    raise (wording.unimplemented if found.unsupported else wording.invalid)(
        path, found.sentence
    )


def check_oom_score(score: int, path: str, wording: Wording) -> None:
    """Refuse an OOM score adjustment outside the kernel's range."""
    if not -1000 <= score <= 1000:
        raise wording.invalid(
            path, f"Invalid value {score}, range for oom score adj is [-1000, 1000]."
        )


def check_label_names(labels: Iterable[str], path: str, wording: Wording) -> None:
    """Refuse labels without a name."""
    if any(not key.strip() for key in labels):
        raise wording.invalid(path, "invalid Labels: a label must have a name")


def check_shoal_labels(labels: Mapping[str, str], known: Mapping[str, Check]) -> None:
    """Refuse `shoal.` labels that this kind of object does not support."""
    for name, value in labels.items():
        if name.startswith(PREFIX):
            wrong = label_correction(name, value, known)
            if wrong:
                raise invalid(f"Labels.{name}", f"{value!r}: {wrong}")


def _is_address(text: str) -> bool:
    return is_ip_address(text) and "%" not in text
