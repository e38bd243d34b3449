"""An upgrade from 0.8 does not change which app answers a name on a shared network."""

import json
from pathlib import Path

import pytest

from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import await_upgraded, restart_with
from tests.upgrade.user import User
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

NAMES = [f"api{number}" for number in range(6)]
"""Each has its own services, so their random IDs favor the newer app for some of the names."""


def deploy(user: User, app: str, names: list[str]) -> None:
    service = {
        "image": "busybox",
        "pull_policy": "never",
        "command": ["sleep", "600"],
        "stop_signal": "SIGKILL",
        "networks": ["shared"],
        "deploy": {"replicas": int(app == "billing")},
    }
    networks = {"shared": {"external": True}}
    project = {"services": dict.fromkeys(names, service), "networks": networks}
    (user.folder / f"{app}.yaml").write_text(json.dumps(project))
    user.shoal("deploy", "-f", f"{app}.yaml", "--app", app)


def addresses(user: User, prefix: str = "") -> list[str]:
    lookups = (f"nslookup -type=a {prefix}{name}. | grep '^Address: '" for name in NAMES)
    return user.exec("billing_client", "sh", "-c", "; ".join(lookups)).splitlines()


@pytest.mark.parametrize("has_restarted", [False, True])
def test_upgrade_keeps_who_answers(
    eighth: Version, tmp_path: Path, has_restarted: bool
) -> None:
    def restart(version: Version) -> None:
        restart_with(host, "m1", version)
        eventually(lambda: host.node_state("m1", "m1"), "Ready".__eq__)
        # The new task proves that the node has applied the assignments of its new session.
        deploy(user, "billing", ["client", f"probe{next(probes)}"])

    probes = iter(range(3))
    with release_sandbox(eighth, 1, 0) as host:
        user = User(host, tmp_path / "project")
        host.load("busybox-latest")
        host.docker("m1", "network", "create", "-d", "overlay", "shared")
        deploy(user, "billing", ["client"])
        deploy(user, "shop", NAMES)
        deploy(user, "staging", NAMES)
        assert addresses(user) == addresses(user, "shop_")
        if has_restarted:
            restart(eighth)  # its agent now answers with the lower ID
        before = addresses(user)
        assert len(before) == len(NAMES)
        for _ in range(2):
            restart(TODAY)
            await_upgraded(host, ["m1"])
            assert addresses(user) == before
