"""Returns the host from this build to the previous one. Containers keep running. Blocking."""

from pathlib import Path

import structlog

from shoal.common.error_text import printable
from shoal.common.host.config import HostConfig
from shoal.common.host.service.package_builds import (
    CURRENT_BUILD,
    FAILED_UPGRADE,
    PACKAGE_HOME,
    PREVIOUS,
)
from shoal.common.host.service.unit_restart import restart_unit
from shoal.common.host.service.upgrade_problem import report_upgrade_failure
from shoal.common.linux.programs import run_program
from shoal.common.linux.synced_files import replace_file, staged_file, sync_directory
from shoal.model.errors import FailedPrecondition

_log = structlog.get_logger(__name__)
_CHECK_SECONDS = 600.0


def go_back(config: HostConfig, build: Path, cause: str) -> bool:
    """Record the failure, and start the previous build if its check accepts this host.

    Returns whether the host has left `build`.
    """
    previous = (build / PREVIOUS).resolve()
    version = _version(previous)
    failure = f"Shoal {_version(build)} does not work on this host: {cause}"
    check = run_program(
        (f"{previous}/bin/shoal", "upgrade", "check", version), seconds=_CHECK_SECONDS
    )
    if check.status:
        refusal = printable(check.output.rpartition("\n")[2].removeprefix("shoal: "))
        _record(config, f"{failure} The host cannot return to {version}: {refusal}.")
        return False
    link = staged_file(CURRENT_BUILD)
    link.unlink(missing_ok=True)
    link.symlink_to(previous.relative_to(PACKAGE_HOME))
    link.replace(CURRENT_BUILD)
    sync_directory(PACKAGE_HOME)
    failure += f" The host has returned to its previous build, {previous.name}."
    _record(config, failure)
    (build / PREVIOUS).unlink()
    try:
        restart_unit(config)
    except FailedPrecondition as error:
        _record(
            config, f"{failure} That does not start either: {' '.join(str(error).split())}."
        )
    return True


def _version(build: Path) -> str:
    return build.name.rpartition("-")[0]


def _record(config: HostConfig, failure: str) -> None:
    _log.error("upgrade failed", reason=failure)
    try:
        replace_file(FAILED_UPGRADE, f"{failure}\n".encode(), 0o644)
    except OSError as error:  # a full disk must not keep the host on a build that crashes
        _log.error("cannot record the failed upgrade", reason=str(error))
    report_upgrade_failure(config.run)
