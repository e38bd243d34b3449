"""The release check: all of CI, and the slow tests of what a user could not undo.

It must end within 90 minutes on 2 cores, and takes about 65. So a test joins only when others
leave; each test's time is in `build/test-results`. The extended tier has all other tests.
"""

from dataclasses import replace

from tests.runner.plan import Step, alone, parallel, pytest_step, rest_tier, short_tier

LAST = "eighth"
"""The last release's fixture in `tests/upgrade/versions.py`."""

CHOSEN = (
    # -- Data comes back
    # All hosts and the laptop are lost, and only S3 is left.
    "e2e/test_total_loss.py",
    # A cluster is restored on other hosts than its own.
    "e2e/test_cluster_from_backup.py",
    # One app is restored into another cluster, without its project.
    "e2e/test_app_recovery.py",
    # The command that Shoal advises restores every row of a destroyed node.
    "e2e/test_scheduled_volume_backups.py",
    # A built image exists in no registry, so it must come from the backup.
    "e2e/test_image_backups.py",
    # A replicated volume has a restore of its own.
    "e2e/test_replicated_volume_restore.py",
    # -- Data is not lost in the first place
    # A failover of a replicated volume keeps each acknowledged write.
    "e2e/test_replicated_volumes.py",
    # A move keeps each commit of a database that is being written.
    "e2e/test_volume_moves.py",
    # A service does not start empty after a drain, or without its disk or directory.
    "e2e/test_drained_data.py",
    "e2e/test_data_disks.py",
    "e2e/test_data_on_a_node.py",
    # An app with a real database keeps every row through everyday changes.
    "e2e/test_real_app.py",
    # -- The state and the backups of earlier releases open
    # No field of a record is lost, whichever release has stored it.
    "architecture/test_stored_records.py",
    # The oldest store and the oldest files of a host open in this version.
    (
        "upgrade/test_direct_upgrade.py"
        "::test_direct_upgrade_loses_no_data_and_restarts_no_container[first-plain]"
    ),
    # Each release's backup of the cluster is restored.
    "upgrade/test_backups.py",
    # An earlier release's dump of a real PostgreSQL is restored.
    "upgrade/test_database_backups.py",
    # Users will rebuild a lost cluster of the last release with this version.
    (
        "upgrade/test_cluster_from_backup_of_a_release.py"
        f"::test_backups_with_images_bring_the_app_back_without_its_project[{LAST}]"
    ),
    # -- The upgrade from the last release
    # Mixed versions work under an old and a new leader, and a host can go back. CI's upgrade
    # only passes through that state.
    (
        "upgrade/test_rolling_upgrade.py"
        f"::test_rolling_upgrade_loses_no_data_and_no_request[plain-{LAST}]"
    ),
    # Apps that the last release deployed can be deployed, restored and rolled back.
    (
        "upgrade/test_app_adoption.py"
        f"::test_apps_follow_the_rules_after_upgrade_restore_and_downgrade[{LAST}]"
    ),
    # An upgrade may interrupt a deploy.
    "upgrade/test_unfinished_rollouts.py",
    # Users upgrade with the Debian package, under systemd on the current Debian.
    (
        "machine/test_released_packages.py"
        "::test_last_release_is_upgraded_under_its_task_and_returns[last-trixie]"
    ),
    # -- Roles hold, and secrets stay secret
    # A role gives no access to the host, and a token of one app none to another app.
    "e2e/test_access.py",
    "e2e/test_app_rights.py",
    # A page of an app cannot use the dashboard's session.
    "e2e/dashboard/test_login.py",
    # A worker, a demoted manager and a removed node have no rights of a manager.
    "e2e/test_trust.py",
    # No response shows a secret or a withheld variable, and no disk has a task's secret.
    "e2e/test_withheld_variables.py",
    "e2e/test_read_only_socket.py",
    "e2e/test_secrets_and_configs.py",
    # No packet between nodes is in clear text, also after a power cut or through a relay.
    "e2e/test_mesh.py",
    "e2e/test_encrypted_networks.py",
    # -- What a new user types first works
    # Each command of the guides gives the output that the page shows. CI runs the tutorial.
    "e2e/test_manual.py",
    # The README's commands work after an installation with pip. CI installs with uv.
    (
        "e2e/test_readme_install.py"
        "::test_installed_shoal_creates_a_cluster_and_deploys_on_https[pip]"
    ),
    # A first deploy is served on HTTPS, updated and rolled back.
    "e2e/test_deploy.py",
    # -- The guarantees under faults, as far as they fit
    # The store keeps what it has acknowledged, and returns after the worst outages.
    "e2e/test_faults.py::test_no_acknowledged_service_is_lost_while_leaders_die",
    "e2e/test_faults.py::test_pinned_task_survives_an_outage_and_power_cuts_use_no_attempts",
    "e2e/test_faults.py::test_lost_quorum_is_reported_and_containers_keep_running",
    "e2e/test_faults.py::test_cluster_recovers_from_a_power_cut_of_all_hosts",
    "e2e/test_faults.py::test_force_new_cluster_recovers_from_lost_quorum",
    # A crash of Shoal disturbs no container, no route and no log.
    "e2e/test_cluster.py::test_every_daemon_killed_in_turn_disturbs_no_container",
    "e2e/test_ingress.py",
    "e2e/test_observability.py",
    # A lost host costs only the requests that were sent to it.
    "e2e/test_load.py",
    # A user can make room on a full disk.
    "e2e/test_full_disk.py",
)
"""Files and tests below `tests`, each with the reason why a release waits for it."""


def _chosen(part: str, title: str, folder: str = "") -> Step:
    """Return the step for the chosen tests of a folder, which is by default the part's own."""
    paths = [path for path in CHOSEN if path.startswith(f"{folder or part}/")]
    return replace(pytest_step(part, "--full", folders=paths), title=title, forbids_skips=True)


def release_check() -> list[Step]:
    e2e = _chosen("e2e", "release e2e")
    upgrade = _chosen("upgrade", "release upgrade")
    return [
        *short_tier(),
        *rest_tier(),
        _chosen("unit", "release records", folder="architecture"),
        parallel(e2e, workers=3),
        alone(e2e),
        parallel(upgrade, workers=2),
        alone(upgrade),
        _chosen("machine", "release package"),
    ]
