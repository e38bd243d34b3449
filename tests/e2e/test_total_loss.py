"""After all hosts and the laptop are lost, one command brings the apps back from S3."""

import json
from contextlib import ExitStack

import pytest

from tests.e2e.listings import read_listings
from tests.e2e.ssh_hosts import needs_ssh_hosts
from tests.e2e.total_loss import APPS, NEW_HOSTS, OLD_HOSTS, PLACE, Site, total_loss
from tests.project_files import write_files
from tests.servers.git_server import git_server

pytestmark = [pytest.mark.root, pytest.mark.slow, needs_ssh_hosts, pytest.mark.timeout(2700)]

ALL_APPS = (*APPS, "probe", "later", "pushed")
IDLE = {"build": ".", "init": True}
DOCKERFILE = 'FROM busybox\nCMD ["sleep", "infinity"]\n'


def deploy(site: Site, app: str, *flags: str, **services: dict) -> None:
    volumes = {m.partition(":")[0]: {} for s in services.values() for m in s.get("volumes", ())}
    compose = json.dumps({"services": services, "volumes": volumes})
    write_files(site.laptop.home / app, {"compose.yaml": compose, "Dockerfile": DOCKERFILE})
    site.shoal("deploy", *flags, cwd=site.laptop.home / app)


def in_tasks(site: Site, hosts, service: str, script: str) -> list[str]:
    """Run a script in each task of a service, and return the sorted outputs."""
    return sorted(
        site.hosts.docker(host, "exec", container, "sh", "-c", script).strip()
        for host in hosts
        for container in site.hosts.docker(host, "ps", "-qf", f"name={service}").split()
    )


def use_every_feature(site: Site, stack: ExitStack) -> None:
    """Give each listing some content."""
    per_node = {"mode": "global", "placement": {"constraints": ["node.hostname!=w3"]}}
    deploy(site, "probe", agent={**IDLE, "deploy": per_node, "volumes": ["state:/state"]})
    in_tasks(site, OLD_HOSTS, "probe_agent", "hostname >/state/note")
    server = stack.enter_context(git_server(site.hosts.machine_address))
    repository = server.create("acme/pushed", is_public=True)
    repository.push(
        {"compose.yaml": json.dumps({"services": {"web": IDLE}}), "Dockerfile": DOCKERFILE}
    )
    site.shoal("git", "add", "pushed", repository.https_url, f"--ca={server.ca}")
    site.shoal("git", "grant", "pushed", "--volume", "photos")
    site.shoal(
        "access", "add", "ann", "--role", "viewer", "--dir", str(site.laptop.home / "ann")
    )
    site.shoal("token", "create", "--app", "shop")
    site.shoal("alerts", "add", "webhook", f"{site.endpoint}/hook", "--severity", "critical")
    site.shoal("alerts", "silence", "shop_web", "--for", "24h")
    site.shoal("alerts", "set", "--delay", "1h")
    site.shoal("cluster", "log-driver", "json-file", "--opt", "max-size=5m")
    site.shoal("node", "reboot", "--schedule", "0 4 1 6 *", "--needed", "--yes")
    site.shoal("backup", "schedule", "--retention", "daily=9")


def change_after_the_backup(site: Site) -> None:
    """Only the apps' own backups have these changes."""
    site.shoal("env", "set", "ADDED=after the backup", "--app", "blog")
    site.shoal("domain", "add", "www.blog.example.com", "--app", "blog")
    deploy(site, "later", web={**IDLE, "volumes": ["files:/files"]})
    in_tasks(site, OLD_HOSTS, "later_web", "echo kept >/files/note")
    for app in ("blog", "later"):
        site.shoal("app", "backup", app)


def stored_files(site):
    return {path: path.stat().st_mtime_ns for path in site.stored.rglob("*") if path.is_file()}


def test_create_from_backup_serves_every_app_with_its_data_on_fewer_hosts():
    listed, notes = {}, []

    def before_loss(site: Site, stack: ExitStack) -> None:
        use_every_feature(site, stack)
        change_after_the_backup(site)
        notes.extend(in_tasks(site, OLD_HOSTS, "probe_agent", "cat /state/note"))
        listed.update(read_listings(site.output, ALL_APPS))

    with total_loss(kilobytes=500, before_loss=before_loss) as (site, lost):
        before = stored_files(site)

        said = site.shoal("cluster", "create", "--from", PLACE, *NEW_HOSTS)

        for host in NEW_HOSTS:
            site.await_pages(host, lost.pages)
        assert site.digests("m1") == lost.digests
        assert in_tasks(site, NEW_HOSTS, "probe_agent", "cat /state/note") == notes
        assert len(set(notes)) == len(NEW_HOSTS)
        assert in_tasks(site, NEW_HOSTS, "later_web", "cat /files/note") == ["kept"]
        nodes = site.hosts.docker("m1", "node", "ls", "--format", "{{.Hostname}} {{.Status}}")
        assert sorted(nodes.splitlines()) == [f"{host} Ready" for host in NEW_HOSTS]
        assert all(f"{app}.example.com" in said for app in APPS), said
        assert "shoal cluster take-over" in said
        assert "shoal cluster take-over" in site.laptop.run("shoal", "status").stdout
        assert stored_files(site) == before
        recovered = read_listings(site.output, ALL_APPS)

        site.shoal("cluster", "take-over", "--yes")
        for app in APPS:
            site.add("m1", app, kilobytes=1)
            site.shoal("app", "backup", app)
        newest = site.digests("m1")
        site.shoal("backup", "now")
        site.shoal("backup", "status")
        assert "No problems" in site.shoal("status")
        for app in APPS:
            site.add("m1", app, kilobytes=1)
            site.shoal("app", "restore", app, "--yes", "--no-backup")
        site.await_pages("m1", lost.pages)
        assert site.digests("m1") == newest != lost.digests
        for app in ("blog", "later"):  # each has one version for all its later changes
            del recovered[f"history {app} --json"], listed[f"history {app} --json"]
        assert recovered == listed
