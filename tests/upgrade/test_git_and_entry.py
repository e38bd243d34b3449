"""What 0.4.0 added is whole after an upgrade, and still works.

That is a git source, a review app, a floating IP, DNS records, a failed and a held deploy, and
backups with definitions. The daemons and the `shoal` of 0.4.0 create all of it.
"""

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import pytest

from scripts.benchmarks.load.visitor import visiting
from tests.e2e.cluster import Cluster
from tests.e2e.git_app import CRASHING, GitApp, project
from tests.e2e.test_floating_ip import Lan
from tests.polling import eventually
from tests.project_files import write_files
from tests.servers.git_server import GitServer, git_server
from tests.servers.knot import ZONE, Knot
from tests.tools import tool
from tests.upgrade.connections import repeating
from tests.upgrade.difference import lost
from tests.upgrade.inventory import Inventory, inventory
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, logged, take, upgrade_directly
from tests.upgrade.user import User
from tests.upgrade.versions import TODAY, Version

pytestmark = [
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(1800),
]

HOSTS = ("m1", "m2", "m3")
BRANCH, NAMES = "feature/cart", (ZONE, f"shop.{ZONE}")
SHOP = {"environment": {"KEY": "${KEY}"}, "ports": ["8080:80"]}
BLOG = {"environment": {"GREETING": "${GREETING}"}, "x-shoal-domain": "blog.test"}
DB = {"build": "db", "init": True, "volumes": ["data:/data"]}
_PATHS = ("apps/shop/git", "apps/shop/reviews", "apps/blog/backups", "dns", "backup")


class Site:
    """Three managers on a LAN, with a mesh. `shop` is from git, and `blog` from a folder."""

    def __init__(self, cluster: Cluster, server: GitServer, knot: Knot, folder: Path) -> None:
        self.cluster, self.knot, self.lan = cluster, knot, Lan(cluster, HOSTS)
        self.shop, self.user = GitApp(cluster, server, "shop"), User(cluster, folder / "blog")
        self.shoal, self.backups = self.user.shoal, folder / "backups"
        self.review = self.review_url = ""

    def create_entry(self) -> None:
        traefik, knot = f"--traefik={tool('traefik')}", self.knot
        self.shoal("ingress", "on", traefik, f"--floating-ip={self.lan.address}")
        key = (f"--server={knot.server}", f"--key-file={knot.key_file}")
        self.shoal("dns", "connect", ZONE, "--provider=rfc2136", *key)
        self.shoal("dns", "add", ZONE, f"*.{ZONE}")
        self.await_records(self.lan.address)

    def create_shop(self) -> None:
        """Its newest commit has failed."""
        shop = self.shop
        self.shoal("env", "set", "--app=shop", "KEY=live")
        self.shoal("env", "set", "--app=shop", "--review", "KEY=test")
        shop.repository.push(project("empty", **SHOP))
        add = ("git", "add", "shop", shop.repository.ssh_url, "--domain=shop.test")
        self.shoal(*add, "--review=feature/*", "--review-domain=review.test")
        shop.server.authorize(shop.get("git")["DeployKey"])
        assert shop.push({"index.html": "one"})["State"] == "deployed"
        review = shop.push({"index.html": "cart"}, BRANCH)
        assert review["State"] == "deployed", review
        self.review, (self.review_url,) = review["App"], review["Urls"]
        assert shop.push({"Dockerfile": CRASHING})["State"] == "failed"

    def create_blog(self) -> None:
        """Its first release is in the backups, the second has failed, and the third is held."""
        self._write_blog("one")
        self.shoal("env", "set", "GREETING=hello")
        self.shoal("deploy")
        self.user.exec("blog_db", "sh", "-c", "echo backed-up >/data/row")
        self.shoal("backup", "schedule", "@yearly", f"--to={self.backups}", "--volumes", "blog")
        self.shoal("app", "backup", "blog")
        self.user.exec("blog_db", "sh", "-c", "echo later >/data/row")
        self._write_blog("two", command="false")
        self.shoal("deploy", status=1)
        self._write_blog("three")
        assert "shoal promote" in self.shoal("deploy", "--canary=10")
        self.shoal("backup", str(self.backups.with_name("cluster.backup")))

    def _write_blog(self, page: str, **web: str) -> None:
        files = project(page, **BLOG, **web)
        document = json.loads(files["compose.yaml"]) | {"volumes": {"data": {}}}
        document["services"]["db"] = DB
        files |= {"compose.yaml": json.dumps(document), "db/Dockerfile": files["Dockerfile"]}
        write_files(self.user.folder, files)

    def inventory(self) -> Inventory:
        apps = ("shop", "blog", self.review)
        paths = [
            *_PATHS,
            *(f"apps/{app}/{part}" for app in apps for part in ("history", "settings")),
        ]
        found = {path: self.cluster.call("m1", f"/shoal/v1/{path}") for path in paths}
        assert [path for path in paths if not found[path]] == []
        del found["apps/shop/git"]["Polled"]
        found["git log"] = self.shoal("git", "logs", "shop")
        return {**inventory(self.cluster), **found, "zone": sorted(self.knot.records())}

    def await_page(self, url: str, page: str) -> None:
        eventually(partial(self.shop.page, url), page.__eq__)

    def await_records(self, *addresses: str) -> None:
        wanted = [set(addresses)] * len(NAMES)
        eventually(lambda: [self.knot.ask(name) for name in NAMES], wanted.__eq__, 120)

    @contextmanager
    def no_request_fails(self) -> Iterator[None]:
        with visiting(self.lan.address, "shop.test", rate=4) as visitor:
            yield
        assert visitor.summary()["failed"] == {}, self.moved_tasks()
        assert visitor.visits

    def moved_tasks(self) -> list[str]:
        """If a host's daemons stop for over 15 s, its node is down and its tasks move."""
        return logged(self.cluster, '"reason": "node down"')


@pytest.fixture
def site(fourth: Version, tmp_path: Path) -> Iterator[Site]:
    tool("restic")
    with ExitStack() as stack:
        cluster = stack.enter_context(release_sandbox(fourth, len(HOSTS), 0, "--mesh"))
        cluster.load("busybox-latest")
        server = stack.enter_context(git_server(cluster.machine_address))
        knot = stack.enter_context(closing(Knot(cluster.machine_address)))
        knot.start()
        found = Site(cluster, server, knot, tmp_path)
        found.create_entry()
        found.create_shop()
        found.create_blog()
        yield found


def upgrade(site: Site, release: Version) -> None:
    """Upgrade directly. Then the floating IP's holder goes back one release, and forward."""

    def check_holder() -> None:
        assert site.lan.holders() == [holder]

    holder, before = site.lan.settled(), site.inventory()
    with site.no_request_fails(), repeating(check_holder):
        upgrade_directly(site.cluster)
        for version in (release, TODAY):
            take(site.cluster, holder, version)
        assert site.lan.settled() == holder
    assert list(lost(before, site.inventory())) == [], site.moved_tasks()


def check_push_deploys(site: Site) -> None:
    shop, history = site.shop, site.shop.versions()
    assert shop.page() == "one"
    head = shop.push(project("two", **SHOP))
    assert head["State"] == "deployed", head
    assert shop.page() == "two"
    assert shop.versions() == [*history, (head["Commit"]["ID"], "deployed")]
    assert site.user.exec("shop_web", "sh", "-c", "echo $KEY") == "live"


def check_review_app(site: Site) -> None:
    """It gets neither the values nor the ports of production, and ends with its branch."""
    shop, service = site.shop, f"{site.review}_web"
    site.await_page(site.review_url, "cart")
    review = shop.push({"index.html": "full cart"}, BRANCH)
    assert (review["App"], review["State"]) == (site.review, "deployed"), review
    site.await_page(site.review_url, "full cart")
    assert site.user.exec(service, "sh", "-c", "echo $KEY") == "test"
    assert not site.cluster.call("m1", f"/services/{service}")["Endpoint"].get("Ports")

    document = json.loads(project("", volumes=["data:/data"])["compose.yaml"])
    document["volumes"]["data"] = {"external": True, "name": "blog_data"}
    refused = shop.push({"compose.yaml": json.dumps(document)}, BRANCH)
    assert refused["State"] == "failed"
    assert "external" in refused["Message"]

    shop.repository.delete_branch(BRANCH)
    shop.notify()
    eventually(partial(shop.get, "reviews"), lambda reviews: reviews == [], 120)
    assert site.cluster.containers_of(service) == {}
    site.await_page(site.review_url, "")


def check_held_deploy(site: Site) -> None:
    """A rollback after the promotion passes over the failed release."""
    site.await_page("https://blog.test", "one")
    site.shoal("promote")
    site.await_page("https://blog.test", "three")
    site.shoal("rollback")
    site.await_page("https://blog.test", "one")
    site.shoal("rollback", "blog", "3")
    site.await_page("https://blog.test", "three")


def check_backups(site: Site) -> None:
    """The app comes back from its definition, without its project."""
    said = site.shoal("backup", "verify", str(site.backups.with_name("cluster.backup")))
    assert "Shoal 0.4.0" in said
    site.shoal("app", "rm", "blog", "--volumes", "--yes")
    site.await_page("https://blog.test", "")
    User(site.cluster, site.backups).shoal("app", "restore", "blog", "--deploy", "--yes")
    site.await_page("https://blog.test", "one")
    assert site.user.exec("blog_db", "cat", "/data/row") == "backed-up"
    assert site.user.exec("blog_web", "sh", "-c", "echo $GREETING") == "hello"


def check_entry_follows_the_nodes(site: Site) -> None:
    lan = site.lan
    holder = lan.settled()
    with site.no_request_fails():
        lan.set_availability(holder, "drain")
        lan.holder_after(holder)
    site.shoal("ingress", "on", "--floating-ip=")
    site.await_records(
        *(site.cluster.hosts[host]["address"] for host in HOSTS if host != holder)
    )
    eventually(lan.holders, lambda left: not left)


def test_state_of_0_4_is_whole_and_works_after_the_upgrade(site: Site, eighth: Version) -> None:
    upgrade(site, eighth)
    check_push_deploys(site)
    check_review_app(site)
    check_held_deploy(site)
    check_backups(site)
    check_entry_follows_the_nodes(site)
    check_no_daemon_failed(site.cluster)
