"""A project that a release stored with `x-shoal-host` still opens, deploys and rolls back."""

import json
from pathlib import Path

import pytest

from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, upgrade_directly
from tests.upgrade.user import User
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]

WEB = {
    "image": "demo/web:1",
    "pull_policy": "never",
    "stop_signal": "KILL",
    "environment": {"GREETING": "${GREETING:-hello}"},
    "deploy": {"update_config": {"monitor": "1ms"}},
}


@pytest.mark.parametrize(
    "release",
    [
        *(
            pytest.param(name, marks=pytest.mark.slow)
            for name in ("second", "third", "fourth", "fifth", "sixth")
        ),
        "seventh",  # the last release that accepted the key
    ],
    indirect=True,
)
def test_stored_project_with_the_old_domain_key_keeps_working(
    release: Version, tmp_path: Path
) -> None:
    def write(key: str, domain: str) -> None:
        file.write_text(json.dumps({"services": {"web": WEB | {key: domain}}}))

    def served_domain() -> str:
        return cluster.call("m1", "/services/shop_web")["Spec"]["Labels"][DOMAIN_LABEL]

    with release_sandbox(release, 1, 0) as cluster:
        cluster.load("demo-web-1")
        user = User(cluster, tmp_path / "shop")
        user.shoal("ingress", "on", f"--traefik={tool('traefik')}")
        file = user.folder / "compose.yaml"
        for domain in ("one.test:80", "two.test:80"):
            write("x-shoal-host", domain)
            user.shoal("deploy")
        containers = cluster.containers()
        upgrade_directly(cluster)

        user.shoal("deploy", status=1)  # in a user's file, the key is an error
        file.unlink()
        assert "two.test" in json.dumps(cluster.call("m1", "/shoal/v1/apps/shop/source"))
        assert cluster.containers() == containers
        user.shoal("env", "set", "--app=shop", "GREETING=again")
        assert user.exec("shop_web", "sh", "-c", "echo $GREETING") == "again"
        assert served_domain() == "two.test:80"
        user.shoal("rollback", "shop", "1")
        assert served_domain() == "one.test:80"

        write("x-shoal-domain", "two.test:80")
        user.shoal("deploy")
        assert served_domain() == "two.test:80"
        check_no_daemon_failed(cluster)
