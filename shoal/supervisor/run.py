"""Start the supervisor: directories, locks, shared modules, then the main loop.

The programs' modules are given by name, so that the supervisor imports neither agent nor
manager.
"""

import os
import resource
import sys
from pathlib import Path

from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import remove_unlocked_key, take_over_unlocked_key
from shoal.common.host.release_files import record_start
from shoal.common.linux.checked_reads import DamagedFile, check_start, delete_damaged
from shoal.model.errors import FailedPrecondition
from shoal.supervisor.directory_lock import lock_directory
from shoal.supervisor.main_loop import Supervisor
from shoal.supervisor.preload import preload
from shoal.supervisor.processes import Programs
from shoal.supervisor.systemd import Systemd


def run_supervisor(config: HostConfig, programs: Programs) -> None:
    """Run until a signal stops it; raise ClusterError if it cannot start.

    If an upgrade replaced the programs, this process re-execs itself.
    """
    systemd = Systemd()
    state, run = _directory(config.state, 0o711), _directory(config.run, 0o755)
    try:
        check_start(state / "host.lock")
    except DamagedFile as damage:  # it only names its holder
        delete_damaged(damage.path)
    locks = tuple(lock_directory(directory) for directory in dict.fromkeys((state, run)))
    record_start(config)
    take_over_unlocked_key(config)
    raise_descriptor_limit()
    preload(programs.shared, (programs.agent, programs.manager))
    _repair_files(config)
    supervisor = Supervisor(config, programs, locks, systemd)
    if supervisor.run():
        systemd.prepare_exec(supervisor.persistent_descriptors)
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - no shell
    remove_unlocked_key(config)


def _repair_files(config: HostConfig) -> None:
    # Not before `preload`, which decides how the shared modules are imported.
    from shoal.common.cluster.vital_files import repair_vital_files

    repair_vital_files(config)


def _directory(path: str, mode: int) -> Path:
    directory = Path(path)
    try:
        directory.mkdir(mode=mode, parents=True, exist_ok=True)
    except OSError as error:
        raise FailedPrecondition(f"cannot create {directory}: {error}") from error
    return directory.resolve()


def raise_descriptor_limit() -> None:
    """Raise the limit of open files: a shell's 1,024 are too few for hundreds of containers."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
