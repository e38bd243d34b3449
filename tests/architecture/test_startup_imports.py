"""An idle host does not spend memory on the code of features that nobody uses."""

import pytest

from shoal.supervisor.processes import Programs
from tests.architecture.test_shared_modules import imported_by

_IMPORTED_AT_FIRST_USE = {
    Programs().agent: {
        "agent.api.build.handlers",
        "agent.api.checks.self_test",
        "agent.api.monitoring.traffic",
        "agent.api.git_jobs",
        "agent.api.volumes.backup_jobs",
        "agent.replication.node_copies",
        "importlib.resources",
        "zipfile",
    },
    Programs().manager: {
        "aiosmtplib",
        "jwt",
        "yaml",
        "manager.api.observability.log_search",
        "manager.apps.rollout.canary.controller",
        "manager.apps.plan.planner",
        "manager.automation.autoscaling.autoscaler",
        "manager.backup.volume_controller",
        "manager.api.gateway.server",
        "manager.automation.git",
        "manager.ingress.certificates.issuer",
        "manager.monitoring.node_dependencies",
        "shoal.model.mesh_health.report",
    },
}


@pytest.mark.parametrize("program", _IMPORTED_AT_FIRST_USE)
def test_program_starts_without_importing_optional_features(program: str) -> None:
    assert not imported_by([program]) & _IMPORTED_AT_FIRST_USE[program]


def test_copy_command_starts_without_sqlite() -> None:
    assert "sqlite3" not in imported_by(["shoal.cli.cp.receiving"])
