"""A task that starts again on its node has its files, although Shoal recognizes none."""

import json

import pytest

from tests.e2e.test_container_data import Project
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

DB = "/app/data/db.json"
WRITE = f"mkdir -p /app/data; echo posts >{DB}"
SERVE = (
    "httpd -p 80; trap 'exit 0' TERM; until [ -e /crash ]; do sleep 0.2; done; rm /crash; false"
)


@pytest.fixture
def blog(cluster, tmp_path):
    (folder := tmp_path / "notes").mkdir()
    project = Project(cluster, folder)
    try:
        yield project
    finally:
        project.shoal("rm", "--volumes", "--yes")


def deploy(blog, before="", serve=SERVE):
    web = {
        "image": "busybox:latest",
        "init": True,
        "command": ["sh", "-c", (before + serve).replace("$", "$$")],
        "tmpfs": ["/scratch"],
        "healthcheck": {"test": "pidof httpd", "interval": "1s"},
        "deploy": {
            "update_config": {"monitor": "1s", "order": "start-first"},
            "restart_policy": {"condition": "any", "delay": "1s"},
        },
    }
    blog.write(json.dumps({"services": {"web": web}}))
    blog.shoal("deploy")


def crash(cluster, blog):
    def running():
        only = ("-f", "desired-state=running", "--format={{.ID}} {{.CurrentState}}")
        said = cluster.docker("m1", "service", "ps", *only, "notes_web")
        return said.split()[0] if " Running" in said else None

    first = running()
    blog.inside("touch /crash")
    eventually(lambda: running() not in (None, first))


def test_files_survive_each_restart_beside_a_stale_pid_file(cluster, blog):
    deploy(blog, "[ -e /web.pid ] && exit 1; echo $$ >/web.pid; ")
    blog.inside(f"{WRITE}; rm /bin/wc; echo secret >/scratch/key")
    look = f"cat {DB}; ls /scratch /bin/wc 2>/dev/null; true"
    kept = "posts\n/scratch:\n"

    crash(cluster, blog)
    assert blog.inside(look) == kept
    assert "downtime" not in blog.shoal("app", "restart")
    assert blog.inside(look) == kept
    blog.shoal("app", "stop")
    blog.shoal("app", "start")
    assert blog.inside(look) == kept
    assert not blog.warnings()

    blog.shoal("deploy", "--force-recreate")
    assert blog.inside(f"test -e {DB} || echo none") == "none\n"


@pytest.mark.parametrize("event", [crash, lambda _, blog: blog.shoal("app", "restart")])
def test_clean_start_after_an_unknown_lock_leaves_the_files_for_the_owner(cluster, blog, event):
    deploy(blog, "mkdir /in-use || exit 1; ")
    blog.inside(WRITE)
    event(cluster, blog)
    (warning,) = eventually(blog.warnings)
    blog.run("sh", "-c", warning["Actions"][0]["Command"])
    assert [file.read_text() for file in blog.folder.glob(f"web-*{DB}")] == ["posts\n"]


def test_changes_during_a_start_first_restart_are_not_lost_silently(blog):
    """The program starts more slowly than its health check allows."""
    on_stop = f"echo last >>{DB}; mkdir /pictures; echo new >/pictures/1.jpg; exit 0"
    deploy(blog, "sleep 4; ", SERVE.replace("exit 0", on_stop))
    blog.inside(WRITE)
    said = blog.shoal("app", "restart")
    assert blog.inside("pidof httpd || true"), f"the only replica does not serve after: {said}"
    (warning,) = eventually(blog.warnings)
    blog.run("sh", "-c", warning["Actions"][0]["Command"])
    assert [file.read_text() for file in blog.folder.glob(f"web-*{DB}")] == ["posts\nlast\n"]
    assert blog.inside(f"cat {DB} /pictures/1.jpg") == "posts\nlast\nnew\n"
