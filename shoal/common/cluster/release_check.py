"""Refuses a version that cannot run on this host, before it opens any data. Blocking."""

from pathlib import Path

from shoal import __version__
from shoal.common.host.config import HostConfig
from shoal.common.host.etcd_programs import is_etcd_configured
from shoal.common.host.release_files import (
    last_start_path,
    load_last_start,
    load_member_format,
    newest_format,
)
from shoal.common.this_release import THIS_RELEASE
from shoal.model.nodes.state_records import JOURNAL
from shoal.model.releases import (
    Format,
    Release,
    check_format,
    check_none_too_old,
    check_step,
    is_too_old,
    series,
)


def check_release(
    config: HostConfig, release: Release = THIS_RELEASE, newest: Format | None = None
) -> None:
    """Raise FailedPrecondition if a version (default: this one) cannot start here."""
    last = _last_release(config)
    if last and series(last.version) < series(release.version) == series(__version__):
        _check_running_daemons(config, skips_versions=is_too_old(last.version))
    elif last:
        check_step(last, release)
    if member := load_member_format(config.state):
        newest = newest or newest_format(config)
        known = Format(newest.state) if is_etcd_configured(config) else newest
        check_format(release.version, known, member.current)


def _last_release(config: HostConfig) -> Release | None:
    # COMPAT(stored 0.1): 0.1 wrote no such file.
    if not last_start_path(config).exists() and Path(config.state, JOURNAL).exists():
        return Release("0.1.0")
    last = load_last_start(config)
    return last.release if last else None


def _check_running_daemons(config: HostConfig, *, skips_versions: bool) -> None:
    """Refuse an upgrade to this version while the cluster runs one that is too old.

    A node that does not tell its version may only be starting, so it stops only a host that
    skips a version.
    """
    from shoal.common.cluster import running_versions  # slow to import, and rarely needed

    running = running_versions.versions_on_other_nodes(config)
    if not skips_versions:
        running = {name: version for name, version in running.items() if version}
    elif own := running_versions.version_on_this_host(config):
        running["this host"] = own
    check_none_too_old(running, THIS_RELEASE)
