"""After all hosts and the laptop are lost, one command brings the apps back from S3."""

import pytest

from tests.e2e.ssh_hosts import needs_ssh_hosts
from tests.e2e.total_loss import APPS, NEW_HOSTS, PLACE, total_loss

pytestmark = [pytest.mark.release, needs_ssh_hosts, pytest.mark.timeout(1800)]


def stored_files(site):
    return {path: path.stat().st_mtime_ns for path in site.stored.rglob("*") if path.is_file()}


def test_create_from_backup_serves_every_app_with_its_data_on_fewer_hosts():
    with total_loss(kilobytes=500) as (site, lost):
        before = stored_files(site)

        said = site.shoal("cluster", "create", "--from", PLACE, *NEW_HOSTS)

        for host in NEW_HOSTS:
            site.await_pages(host, lost.pages)
        assert site.digests("m1") == lost.digests
        nodes = site.hosts.docker("m1", "node", "ls", "--format", "{{.Hostname}} {{.Status}}")
        assert sorted(nodes.splitlines()) == [f"{host} Ready" for host in NEW_HOSTS]
        assert all(f"{app}.example.com" in said for app in APPS), said
        assert "shoal cluster take-over" in said
        assert "shoal cluster take-over" in site.laptop.run("shoal", "status").stdout
        assert stored_files(site) == before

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
