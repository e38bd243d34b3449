"""Secrets and configs inside tasks, through the stock CLI."""

import subprocess
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.leftovers import paths_under
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

WORD = "only-in-memory-7f3a"
TEMPLATE = '{{.Node.Hostname}} {{secret "word"}} {{env "A"}}'


def container_of(cluster: Cluster, service: str, *, check: bool = True) -> str:
    """Return the newest task's container ID; unchecked, any text if it has none."""
    task = cluster.docker("m1", "service", "ps", "-q", "--no-trunc", service).split()[0]
    form = "{{.Status.ContainerStatus.ContainerID}}"
    return cluster.docker("m1", "inspect", "-f", form, task, check=check)


def files(cluster: Cluster, host: str) -> list[Path]:
    run = Path(cluster.hosts[host]["docker_host"].removeprefix("unix://")).parent
    return [path for path in paths_under(run / "payloads") if not path.is_dir()]


def test_secrets_and_configs_are_in_memory_files_on_the_tasks_node(cluster: Cluster) -> None:
    cluster.docker("m1", "secret", "create", "word", "-", stdin=WORD)
    cluster.docker("m1", "config", "create", "plain", "-", stdin="as it is")
    cluster.docker("m1", "config", "create", "--template-driver", "golang", "made", "-",
                   stdin=TEMPLATE)  # fmt: skip
    cluster.docker("m1", "service", "create", "-d", "--name", "keeps", "--env", "A=b",
                   "--constraint", "node.hostname==w1", "--stop-grace-period", "1s",
                   "--secret", "word", "--config", "plain",
                   "--secret", "source=word,target=mine,uid=7,gid=8,mode=0400",
                   "--config", "source=made,target=/etc/made.conf",
                   "busybox", "sleep", "1000")  # fmt: skip
    cluster.await_running("m2", "keeps", 1)
    container = container_of(cluster, "keeps")
    read = ("cat", "/run/secrets/word", "/plain", "/etc/made.conf")
    expected = f"{WORD}as it isw1 {WORD} b"
    assert cluster.docker("m2", "exec", container, *read) == expected
    stat = cluster.docker(
        "m2", "exec", container, "stat", "-c", "%u %g %a", "/run/secrets/mine"
    )
    assert stat == "7 8 400"
    refused = cluster.docker(
        "m2", "exec", container, "sh", "-c", "echo x > /plain", check=False
    )
    assert "Read-only" in refused
    assert len(files(cluster, "w1")) == 4
    assert all(not files(cluster, host) for host in ("m1", "m2", "m3", "w2"))
    for host in cluster.hosts.values():
        state = Path(host["docker_host"].removeprefix("unix://")).parents[1]
        found = subprocess.run(
            ["grep", "-rlF", WORD, str(state), "--exclude-dir=payloads"],
            capture_output=True,
            text=True,
            check=False,
        )
        assert found.stdout == ""


@pytest.mark.slow
def test_secrets_survive_agent_restart(cluster: Cluster) -> None:
    container = container_of(cluster, "keeps")
    old = cluster.pids("w1")["agent"]
    cluster.sandbox("kill", "w1", "agent")
    eventually(lambda: cluster.pids("w1")["agent"], lambda pid: pid not in (None, old))
    eventually(
        lambda: cluster.docker(
            "m1", "exec", container, "cat", "/run/secrets/word", check=False
        ),
        lambda text: text.strip() == WORD,
    )


@pytest.mark.slow
def test_changed_config_updates_the_stack_and_can_be_rolled_back(
    cluster: Cluster, tmp_path: Path
) -> None:
    page = tmp_path / "page"
    compose = f"""
version: "3.8"
services:
  site:
    image: busybox
    command: sleep 1000
    stop_grace_period: 1s
    configs: [{{source: page, target: /page}}]
configs:
  page:
    file: {page}
    labels: {{shoal.replace: "true"}}
"""

    def deploy(text: str) -> str:
        """Deploy with this page content and return the config's ID."""
        page.write_text(text)
        cluster.docker("m1", "stack", "deploy", "--resolve-image=never", "-c", "-", "shop",
                       stdin=compose)  # fmt: skip
        eventually(shown, lambda said: said == text)
        return cluster.docker("m1", "config", "ls", "-q", "--filter", "name=shop_page")

    def shown() -> str:
        container = container_of(cluster, "shop_site", check=False)
        return cluster.docker("m1", "exec", container, "cat", "/page", check=False).strip()

    first = deploy("one")
    second = deploy("two")
    assert second != first
    cluster.docker("m2", "service", "rollback", "-d", "shop_site")
    eventually(shown, lambda said: said == "one")
    deploy("three")
    deploy("four")
    assert cluster.docker("m1", "config", "inspect", first)  # the app's history references it
    cluster.docker("m1", "stack", "rm", "shop")
    gone = f"config {first} not found"
    eventually(
        lambda: cluster.docker("m1", "config", "inspect", first, check=False),
        lambda said: gone in said,
    )


def test_rm_is_refused_while_in_use_and_later_leaves_no_files(cluster: Cluster) -> None:
    for kind, name in (("secret", "word"), ("config", "plain")):
        refused = cluster.docker("m1", kind, "rm", name, check=False)
        assert f"{kind} '{name}' is in use by the following service: keeps" in refused
    cluster.docker("m1", "service", "rm", "keeps")
    cluster.docker("m1", "secret", "rm", "word")
    cluster.docker("m1", "config", "rm", "plain", "made")
    eventually(lambda: files(cluster, "w1"), lambda found: not found)
    missing = cluster.docker("m1", "service", "create", "-d", "--secret", "word", "busybox",
                             check=False)  # fmt: skip
    assert "secret not found: word" in missing
