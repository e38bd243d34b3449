"""`shoal login` and the warning about passwords, between this version and 0.6.0."""

from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.test_login import Colleague
from tests.e2e.test_risky_changes import APP, Shell
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.release, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


def with_database(cluster: Cluster, parent: Path) -> Shell:
    shell = Shell(cluster, parent)
    shell.write(volumes=["data:/var/lib/postgresql/data"], environment=["POSTGRES_PASSWORD"])
    cluster.load("busybox-latest")
    shell.run("env set POSTGRES_PASSWORD=hush-old")
    return shell


def test_limited_user_logs_in_to_an_older_manager_and_deploys(
    sixth: Version, tmp_path: Path
) -> None:
    with release_sandbox(sixth, 1, 0) as cluster:
        cluster.shoal = (str(TODAY.shoal),)
        shell, ann = with_database(cluster, tmp_path), Colleague(cluster, tmp_path)
        ann.run("login", stdin=ann.issued("add", "ann", "--app", APP))
        ann.run("deploy", "-f", str(shell.folder / "compose.yaml"))
        assert APP in ann.run("ps")
        assert "0.7" in ann.run("env", "copy", "--from=shop", f"--app={APP}", status=1)
        ann.run("env", "set", "POSTGRES_PASSWORD=hush-new", f"--app={APP}")


def test_older_client_asks_about_a_password_only_on_a_terminal(
    sixth: Version, tmp_path: Path
) -> None:
    with release_sandbox(TODAY, 1, 0) as cluster:
        cluster.shoal = (str(sixth.shoal),)
        shell = with_database(cluster, tmp_path)
        shell.run("deploy")
        change, warning = "env set POSTGRES_PASSWORD=hush-new", "keeps the old password"
        assert warning in shell.run(change, status=1, typed="n\n")
        assert warning in shell.run(change)
        shell.run(f"rm {APP} --volumes --yes")
