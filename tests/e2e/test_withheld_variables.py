"""No route shows a withheld variable to a deployer, a token or a viewer."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.model.access.token_format import format_token, parse_token
from shoal.model.api.routes.route import ADMIN
from shoal.model.api.routes.table import ROUTES
from tests.e2e.cluster import Cluster
from tests.e2e.limited_user import User
from tests.e2e.test_app_rights import as_root, succeeds

pytestmark = [pytest.mark.e2e, pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(600)]

APP, KEY = "tunnel", "hush-key"
WEB = """\
name: tunnel
services:
  web: {image: busybox, environment: ["${EXTRA:-NOTHING}"], deploy: {replicas: 0}}
"""
COMPOSE = f"""{WEB}\
  vpn:
    image: busybox
    command: [sleep, "3600"]
    init: true
    secrets: [vpn]
    cap_add: [NET_ADMIN]
    volumes: ["state:/state"]
    deploy: {{update_config: {{monitor: 1s}}}}
  files: {{image: busybox, volumes: ["nas:/data"], deploy: {{replicas: 0}}}}
secrets: {{vpn: {{environment: VPN}}}}
volumes:
  state: {{}}
  nas: {{driver_opts: {{type: tmpfs, device: tmpfs, o: "password=${{NAS}}"}}}}
"""
PASTED = {"Text": "services: {web: {image: busybox, command: '${VPN} ${NAS}', ports: [$VPN]}}"}


def users_of(cluster: Cluster, root: Path) -> list[User]:
    token = as_root(cluster, "token", "create", "--app", APP)
    (root / "token").mkdir()
    users = [User(cluster, token, root / "token")]
    for role in ("deployer", "viewer"):
        home = root / role
        as_root(cluster, "access", "add", f"{APP}-{role}", f"--role={role}", f"--dir={home}")
        key, certificate = ((home / f"{name}.pem").read_text() for name in ("key", "cert"))
        own = replace(parse_token(token), key=key, certificate=certificate)
        users.append(User(cluster, format_token(own), home))
    return users


def paths() -> list[str]:
    """Return each read of the app or of its services, and each list."""
    found = []
    for route in ROUTES:
        if route.method != "GET" or route.role is ADMIN or route.stream or route.hijacks:
            continue
        for service in ("vpn", "files") if "/services/{id}" in route.pattern else ("",):
            path = route.pattern.replace("/services/{id}", f"/services/{APP}_{service}")
            path = path.replace("{app}", APP).replace("{number}", "1")
            found += [path] if "{" not in path else []
    source = f"/shoal/v1/apps/{APP}/source"
    return [*found, f"{source}?generated=1", f"{source}?version=1"]


def check_hidden(users: list[User]) -> None:
    for user in users:
        answers = {path: user.send("GET", path) for path in paths()}
        for preview in ("preview", "new/preview"):
            answers[preview] = user.send("POST", f"/shoal/v1/apps/{APP}/{preview}", PASTED)
        assert {path: one.text for path, one in answers.items() if "hush" in one.text} == {}
        assert sum(one.status == 200 for one in answers.values()) > 10
    for user in users[:2]:
        listed = succeeds(user.shoal("env", "ls", "--reveal", "--app", APP))
        assert "withheld.VPN.admins-only" in listed
        assert "withheld.NAS.admins-only" in listed


def test_withheld_variable_leaves_by_no_route(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    users = users_of(cluster, tmp_path)
    try:
        as_root(cluster, "env", "set", f"VPN={KEY}", "NAS=hush-nas", cwd=tmp_path)
        as_root(cluster, "deploy", cwd=tmp_path)
        succeeds(users[0].shoal("deploy", cwd=tmp_path))
        check_hidden(users)
        as_root(cluster, "rm", APP, "--yes")
        check_hidden(users)
        as_root(cluster, "deploy", cwd=tmp_path)
        cluster.docker("m1", "service", "rm", f"{APP}_vpn", f"{APP}_files")
        as_root(cluster, "env", "set", "VPN=hush-new", cwd=tmp_path)
        check_hidden(users)
    finally:
        as_root(cluster, "rm", APP, "--yes", "--volumes")
        for role in ("deployer", "viewer"):
            as_root(cluster, "access", "rm", f"{APP}-{role}")
