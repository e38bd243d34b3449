"""The `shoal.*` labels, for settings that Docker's specs have no field for. Pure.

Labels work with the stock CLI and in stack files. Only Shoal uses this prefix, so a misspelled
label is refused instead of ignored. `validate.service` checks which service modes support a
label.
"""

import posixpath
from collections.abc import Callable, Mapping
from datetime import timedelta

from shoal.model import run_options
from shoal.model.container import HostConfig
from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import parse_duration
from shoal.model.ingress.domain_label import (
    DOMAIN_LABEL,
    TLS_PORT_LABEL,
    parse_routes,
    port_number,
)
from shoal.model.spec.network import is_alias

PREFIX = "shoal."
UPDATE_DEADLINE = "shoal.update.deadline"
UPDATE_SCHEDULE = "shoal.update.schedule"
OVERLAP = "shoal.update.overlap"
"""Label that lets an old and a new task use the service's volumes at the same time."""
LOCAL_ONLY = "shoal.ingress.local-only"
DOMAIN_FROM_FLAG = "shoal.deploy.keep-host"
DOMAIN_PORT_FROM_FILE = "shoal.deploy.host-port"
ADDED_DOMAINS = "io.shoal.added-domains"
"""The domains of `shoal domain add`. Older managers refuse new labels under `shoal.`."""
JOB_SCHEDULE = "shoal.job.schedule"
AT_UPDATES = "@update"
"""The schedule of a job that runs at each update, but not when it is created."""
ALIASES = "shoal.network.aliases"
REBALANCE = "shoal.rebalance"
REPLACE = "shoal.replace"
BACKUP_EXCLUDE = "shoal.backup.exclude"
ABANDON_VOLUMES = "shoal.volumes.abandon"
PIN_VOLUMES = "shoal.volumes.pin"
CHECK_DATA = "shoal.volumes.check"
UNPIN_PATHS = "shoal.volumes.unpin"
SHARE_VOLUMES = "shoal.volumes.share"
COPIES = "shoal.volumes.copies"
INITIAL_SIZE = "shoal.volumes.size"
"""Like `COPIES` a label of a volume, not of a service; `volumes.copies_label` reads both."""
MISPLACED = (
    "is a label of a volume: put it under volumes.NAME.labels in a Compose file, or use --mount"
    f" source=NAME,target=PATH,volume-label={COPIES}=2"
)
DUMP_COMMAND = "shoal.backup.dump"
LOAD_COMMAND = "shoal.backup.restore"
DUMP_PATH = "shoal.backup.path"
DUMP_TIMEOUT = "shoal.backup.timeout"
RESTORE_TEST = "shoal.backup.test"


def update_deadline(labels: Mapping[str, str]) -> timedelta | None:
    """Return how long a new task may take to start; None without a valid label."""
    return duration(labels, UPDATE_DEADLINE)


def duration(labels: Mapping[str, str], name: str) -> timedelta | None:
    """Return the value of a duration label; None if it is missing, invalid or zero."""
    try:
        nanoseconds = parse_duration(labels.get(name, "").strip())
    except ValueError:
        return None
    return timedelta(microseconds=nanoseconds / 1000) or None


def aliases(labels: Mapping[str, str]) -> list[str]:
    """Return a service's extra DNS names on all networks; changing these needs no restart."""
    return labels.get(ALIASES, "").replace(",", " ").split()


def is_on(labels: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    """Whether a boolean label is set to true."""
    return labels.get(name, str(default)).strip().lower() == "true"


def flag_domains(labels: Mapping[str, str]) -> str:
    """Return the domains that `--domain` gave a service; empty if it gave none.

    A port taken from the Compose file is stripped, since the next deploy may change it.
    """
    if not is_on(labels, DOMAIN_FROM_FLAG):
        return ""
    suffix = f":{labels.get(DOMAIN_PORT_FROM_FILE, '')}"
    added = labels.get(ADDED_DOMAINS, "").split(",")
    hosts = labels.get(DOMAIN_LABEL, "").split(",")
    return ",".join(
        host.removesuffix(suffix) for host in hosts if host.partition(":")[0] not in added
    )


def abandoned_hosts(labels: Mapping[str, str]) -> list[str]:
    """Return the lower-case names or ids of nodes whose volumes may be abandoned."""
    return labels.get(ABANDON_VOLUMES, "").lower().replace(",", " ").split()


def unpinned_paths(labels: Mapping[str, str]) -> list[str]:
    """Return the container paths whose anonymous volumes do not pin the service."""
    words = (word.strip() for word in labels.get(UNPIN_PATHS, "").split(","))
    return [posixpath.normpath(word) for word in words if word]


def backup_exclusions(labels: Mapping[str, str]) -> list[str]:
    """Return the volume names and container paths to leave out of backups; `true` is all."""
    words = (word.strip() for word in labels.get(BACKUP_EXCLUDE, "").split(","))
    return [word for word in words if word and word.lower() != "false"]


def _exclusions_correction(_: str, text: str) -> str:
    if text.strip(", \t\r\n"):
        return ""
    return "expected true, or volume names or container paths, such as cache,/var/tmp"


def _paths_correction(name: str, text: str) -> str:
    paths = unpinned_paths({name: text})
    if paths and all(path.startswith("/") for path in paths):
        return ""
    return "expected the container paths of anonymous volumes, such as /logs,/app/node_modules"


def _hosts_correction(name: str, text: str) -> str:
    if set(abandoned_hosts({name: text})) - {"true", "false"}:
        return ""
    return (
        "expected the names of the nodes whose volumes may be left behind, such as w1 or w1,w2"
    )


def _duration_correction(name: str, text: str) -> str:
    if duration({name: text}, name) is not None:
        return ""
    return "expected a duration of at most 292 years, such as 90s or 10m"


def _aliases_correction(name: str, text: str) -> str:
    names = aliases({name: text})
    if names and all(map(is_alias, names)):
        return ""
    return "expected comma-separated host names, such as db,db.internal"


def _bool_correction(_: str, text: str) -> str:
    return "" if text.strip().lower() in ("true", "false") else "expected true or false"


def _schedule_correction(_: str, text: str) -> str:
    return "" if text.strip() else "expected a schedule, such as '0 3 * * *'"


def _command_correction(_: str, text: str) -> str:
    is_command = text.strip().lower() not in ("", "true") and "\0" not in text
    return "" if is_command else "expected a shell command"


def _path_correction(_: str, text: str) -> str:
    return "" if text.strip().startswith("/") else "expected a volume's path, such as /data"


def _run_option_correction(name: str, value: str) -> str:
    try:
        run_options.with_run_options(HostConfig(), run_options.run_options({name: value}))
    except InvalidArgument as error:
        return str(error)
    return ""


def _domain_correction(_: str, text: str) -> str:
    try:
        parse_routes(text)
    except ValueError as error:
        return str(error)
    return ""


def _port_correction(_: str, text: str) -> str:
    try:
        port_number(text)
    except ValueError as error:
        return str(error)
    return ""


Check = Callable[[str, str], str]
"""Takes a label's name and value; returns an error message, or "" if valid."""

OF_SERVICES: Mapping[str, Check] = {
    DOMAIN_LABEL: _domain_correction,
    TLS_PORT_LABEL: _port_correction,
    JOB_SCHEDULE: _schedule_correction,
    LOCAL_ONLY: _bool_correction,
    ALIASES: _aliases_correction,
    DOMAIN_FROM_FLAG: _bool_correction,
    DOMAIN_PORT_FROM_FILE: _port_correction,
    REBALANCE: _bool_correction,
    run_options.PREFIX: _run_option_correction,
    UPDATE_DEADLINE: _duration_correction,
    UPDATE_SCHEDULE: _schedule_correction,
    OVERLAP: _bool_correction,
    BACKUP_EXCLUDE: _exclusions_correction,
    ABANDON_VOLUMES: _hosts_correction,
    CHECK_DATA: _bool_correction,
    PIN_VOLUMES: _bool_correction,
    UNPIN_PATHS: _paths_correction,
    SHARE_VOLUMES: _bool_correction,
    DUMP_COMMAND: _command_correction,
    LOAD_COMMAND: _command_correction,
    DUMP_PATH: _path_correction,
    DUMP_TIMEOUT: _duration_correction,
    RESTORE_TEST: _bool_correction,
}
"""Validators by service label. A name ending in a dot matches as a prefix."""
OF_PAYLOADS: Mapping[str, Check] = {REPLACE: _bool_correction}
"""Validators for the labels of secrets and configs."""


def label_correction(name: str, value: str, known: Mapping[str, Check]) -> str:
    """Return the error message for a `shoal.` label, or "" if it is valid."""
    for pattern, check in known.items():
        if name == pattern or (pattern.endswith(".") and name.startswith(pattern)):
            return check(name, value)
    if name in (COPIES, INITIAL_SIZE):
        return f"this {MISPLACED}"
    names = (f"{label}FLAG" if label.endswith(".") else label for label in known)
    return f"unknown label: {', '.join(names)}"
