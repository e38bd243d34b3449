"""`shoal top` and `shoal df`, compared with `du`, the kernel's counters and real deletions."""

import json
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest

from shoal.common.linux.mountinfo import cgroup_mounts
from tests.e2e.cluster import Cluster, pid_of
from tests.e2e.limited_user import User
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

MB = 10**6
_SHOP = """
name: shop
services:
  db:
    build: .
    command:
      - sh
      - -c
      - |
        head -c 8000000 /dev/urandom >/data/a; ln /data/a /data/b; truncate -s 1G /data/sparse
        head -c 3000000 /dev/urandom >/written; head -c 30000000 /dev/zero >/dev/shm/held
        yes 'a line of the log' | head -n 20000; touch /data/done; while :; do :; done
    stop_grace_period: 0s
    volumes: ["data:/data"]
    deploy:
      placement: {constraints: [node.hostname==w1]}
      resources: {limits: {cpus: "0.1"}}
volumes: {data: {}}
"""
_BLOG = """
name: blog
services:
  web:
    image: busybox
    command: [sleep, "9999"]
    stop_grace_period: 0s
    volumes: ["posts:/posts"]
    logging: {driver: json-file, options: {max-size: 10m}}
    deploy: {placement: {constraints: [node.hostname==w1]}}
volumes: {posts: {}}
"""


def shoal(cluster, *words, cwd=None, status=0):
    variables = {
        "DOCKER_HOST": cluster.hosts["m1"]["docker_host"],
        "SHOAL_BACKUP_PASSPHRASE": "a long passphrase",
    }
    done = subprocess.run(
        [*cluster.shoal, *words],
        env=os.environ | variables,
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done


def report(cluster, *words, status=0):
    return json.loads(shoal(cluster, *words, "--json", status=status).stdout)


def named(rows):
    return {row["Name"]: row for row in rows}


def du(path, *flags):
    return int(subprocess.check_output(["du", "-sxB1", *flags, path]).split()[0])


def state_of(cluster, host):
    return Path(cluster.call(host, "/info")["DockerRootDir"])


@pytest.fixture(scope="module")
def apps(images, tmp_path_factory):
    cluster = Cluster(f"use{os.getpid() % 100000}")
    try:
        cluster.up(1, 1)
        cluster.load("busybox-latest")
        for text in (_SHOP, _BLOG):
            project = tmp_path_factory.mktemp("project")
            (project / "compose.yaml").write_text(text)
            dockerfile = (
                "FROM busybox\nRUN head -c 5000000 /dev/urandom >/own; truncate -s 50M /hole\n"
            )
            (project / "Dockerfile").write_text(dockerfile)
            shoal(cluster, "deploy", cwd=project)
        eventually((state_of(cluster, "w1") / "volumes/shop_data/_data/done").exists, bool)
        yield cluster
    finally:
        cluster.sandbox("down")


def test_figures_agree_with_du_and_with_a_known_load(apps):
    disk, state = report(apps, "df"), state_of(apps, "w1")
    rows, nodes = named(disk["Apps"]), named(disk["Nodes"])
    shop = rows["shop"]
    assert shop["Volumes"]["Bytes"] == du(state / "volumes/shop_data/_data") < 9 * MB
    assert shop["Containers"]["Bytes"] == pytest.approx(3 * MB, rel=0.05)
    logs = sum(map(du, state.glob("containers/*/log")))
    assert nodes["w1"]["Logs"]["Bytes"] == logs > 300_000
    assert rows["blog"]["Images"]["Bytes"] < MB < rows["(shared)"]["Images"]["Bytes"]
    stored = du(state / "images")
    assert nodes["w1"]["Images"]["Bytes"] == pytest.approx(stored, rel=0.05)
    whole = du(state_of(apps, "m1"))
    assert nodes["m1"]["Total"]["Bytes"] == pytest.approx(whole, rel=0.05)
    totals = [sum(row["Total"]["Bytes"] for row in disk[key]) for key in ("Apps", "Nodes")]
    assert totals[0] == totals[1]

    load = eventually(
        lambda: report(apps, "top")["Apps"], lambda found: 0.07 < found[0]["Cores"] < 0.13
    )
    assert [app["Name"] for app in load] == ["shop", "blog"]
    assert 30 * MB < load[0]["Memory"] < 45 * MB
    assert load[1]["Cores"] < 0.01
    assert "shop_db  w1" in shoal(apps, "top", "shop").stdout
    assert "did you mean shop?" in shoal(apps, "df", "shpo", status=1).stderr


@pytest.mark.slow
def test_memory_is_that_of_the_cgroup_without_its_inactive_file_cache(apps):
    cgroups = Path(f"/proc/{pid_of(apps, 'w1', 'shop_db')}/cgroup").read_text()
    paths = dict(line.split(":")[1:] for line in cgroups.splitlines())
    is_v1 = "memory" in paths
    mount = next(
        mount
        for mount in cgroup_mounts()
        if ("memory" in mount.options.split(",") if is_v1 else mount.filesystem == "cgroup2")
    )
    cgroup = mount.mount_point / Path(paths["memory" if is_v1 else ""]).relative_to(mount.root)
    shown = named(report(apps, "top")["Apps"])["shop"]["Memory"]
    used = int((cgroup / ("memory.usage_in_bytes" if is_v1 else "memory.current")).read_text())
    counters = dict(map(str.split, (cgroup / "memory.stat").read_text().splitlines()))
    assert shown == pytest.approx(used - int(counters["inactive_file"]), abs=MB)


@pytest.mark.slow
def test_printed_commands_free_what_df_says_and_df_deletes_nothing(apps, tmp_path):
    state = state_of(apps, "m1")
    fill = "head -c 4000000 /dev/urandom >/v/file"
    apps.docker("m1", "run", "--rm", "-v", "forgotten:/v", "busybox", "sh", "-c", fill)
    dockerfile = "FROM busybox\nRUN head -c 6000000 /dev/urandom >/deps\nRUN exit 1\n"
    (tmp_path / "Dockerfile").write_text(dockerfile)
    (tmp_path / "compose.yaml").write_text("name: broken\nservices: {web: {build: .}}")
    shoal(apps, "deploy", cwd=tmp_path, status=1)
    apps.docker("m1", "volume", "create", "-o", "type=nfs", "-o", "device=:/none", "share")
    shoal(apps, "app", "stop", "--app", "blog")
    disk = report(apps, "df")
    assert named(disk["Nodes"])["m1"]["Builds"]["Bytes"] >= 6 * MB
    assert sum(c["Size"] for c in apps.call("m1", "/system/df")["BuildCache"]) >= 6 * MB
    volumes = named(disk["Volumes"])
    assert (volumes["forgotten"]["State"], volumes["blog_posts"]["State"]) == (
        "unused",
        "in use",
    )
    assert volumes["share"]["Size"] == {"Bytes": None, "IsComplete": False}
    steps = {step["Command"]: step for step in disk["Freeable"]}
    removal, prune = "shoal volume rm forgotten --node m1", "shoal node prune m1"
    assert [command for command in steps if "volume" in command] == [removal]
    assert steps[removal]["Loss"]
    for command, folders in ((removal, ["volumes"]), (prune, ["images", "build-caches"])):
        before = sum(du(state / name) for name in folders)
        shoal(apps, *shlex.split(command)[1:], *["--yes"] * (command == removal))
        freed = before - sum(du(state / name) for name in folders)
        assert freed == pytest.approx(steps[command]["Size"]["Bytes"], rel=0.05)
    assert not {removal, prune} & {step["Command"] for step in report(apps, "df")["Freeable"]}
    shoal(apps, "app", "start", "--app", "blog")


@pytest.mark.slow
def test_warning_of_a_prune_names_the_images_that_it_deletes(apps, tmp_path):
    """The worker has an image of its own under the name of the one that its task runs."""
    apps.load("busybox-latest")  # an earlier prune has deleted it
    for host in ("m1", "w1"):
        (tmp_path / "Dockerfile").write_text(f"FROM busybox\nLABEL host={host}\n")
        apps.docker(host, "build", "-t", "twin:1", str(tmp_path))
    web = {"image": "twin:1", "command": "sleep 9999", "stop_grace_period": "0s"}
    web["deploy"] = {"placement": {"constraints": ["node.hostname==w1"]}}
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    shoal(apps, "deploy", "--app", "twin", cwd=tmp_path)
    (tmp_path / "Dockerfile").write_text("FROM busybox\nLABEL needed=no\n")
    apps.docker("w1", "build", "-t", "spare:1", str(tmp_path))

    def tags():
        images = apps.call("w1", "/images/json")
        return {tag for image in images for tag in image["RepoTags"] or ()}

    steps = {step["Command"]: step for step in report(apps, "df")["Freeable"]}
    before = tags()
    shoal(apps, "node", "prune", "w1")
    deleted = before - tags()
    shoal(apps, "app", "rm", "twin", "--yes")
    names = steps["shoal node prune w1"]["Loss"].partition("no registry has: ")[2]
    assert set(re.findall(r"\S+:\w+", names)) == deleted
    assert {"spare:1", "twin:1"} <= deleted


@pytest.mark.slow
def test_logs_of_a_removed_app_count_for_it(apps, tmp_path):
    apps.load("busybox-latest")  # an earlier prune has deleted it
    web = {"image": "busybox", "command": "sh -c 'seq 9999; sleep 9999'", "init": True}
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    shoal(apps, "deploy", "--app", "gone", cwd=tmp_path)
    shoal(apps, "app", "rm", "gone", "--yes")
    eventually(lambda: report(apps, "top")["Apps"], lambda rows: "gone" not in named(rows))
    row = eventually(
        lambda: named(report(apps, "df")["Apps"]).get("gone"),
        lambda row: row and not row["Containers"]["Bytes"],
        20,
    )
    assert row["Logs"]["Bytes"] > 10_000


@pytest.mark.slow
def test_partial_copy_of_a_move_is_shown_and_can_be_freed(apps):
    copy = state_of(apps, "m1") / "volumes/.partial-copies/shop_data"
    (copy / "files").mkdir(parents=True)
    (copy / "files/a").write_bytes(os.urandom(MB))
    disk = report(apps, "df", "shop")
    (partial,) = (volume for volume in disk["Volumes"] if volume["State"] == "partial copy")
    assert (partial["Node"], partial["Size"]["Bytes"]) == ("m1", du(copy))
    (step,) = disk["Freeable"]
    shoal(apps, *shlex.split(step["Command"])[1:], "--yes")
    assert not copy.exists()
    assert (state_of(apps, "w1") / "volumes/shop_data/_data/a").exists()


@pytest.mark.slow
def test_backups_have_their_size_at_the_destination(apps, tmp_path):
    shoal(apps, "backup", "schedule", "@daily", "--to", str(tmp_path), "--volumes", "shop")
    disk = eventually(
        lambda: report(apps, "df"),
        lambda found: any(backup["Size"]["Bytes"] for backup in found["Backups"]),
    )
    stored = du(tmp_path / "volumes/shop_data/data", "--apparent-size")
    assert named(disk["Apps"])["shop"]["Backups"]["Bytes"] == pytest.approx(stored, rel=0.02)
    (step,) = (step for step in disk["Freeable"] if "backup" in step["Command"])
    assert step["Loss"]
    shoal(apps, *shlex.split(step["Command"])[1:], "--yes")
    assert "--retention monthly=1" in shoal(apps, "df").stdout


@pytest.mark.slow
def test_limited_user_sees_only_the_own_app(apps, tmp_path):
    user = User(apps, shoal(apps, "token", "create", "--app", "blog").stdout.strip(), tmp_path)
    eventually(lambda: user.shoal("ps").returncode == 0, bool)
    for command in ("top", "df"):
        done = user.shoal(command, "--json")
        assert (done.returncode, json.loads(done.stdout)["Nodes"]) == (0, [])
        assert "blog" in done.stdout
        assert "shop" not in done.stdout
        assert "not one of your apps" in user.shoal(command, "shop").stderr
    charts = json.loads(user.send("GET", "/shoal/v1/charts?minutes=60").text)
    assert {mark["App"] for mark in charts["Deploys"]} == {"blog"}
    assert "disk" not in charts["Series"]


@pytest.mark.slow
def test_hung_node_is_named_and_the_others_are_shown(apps):
    agent = apps.pids("w1")["agent"]
    os.kill(agent, signal.SIGSTOP)
    try:
        for command in ("top", "df"):
            done = shoal(apps, command, "--json", status=1)
            found = json.loads(done.stdout)
            assert [node["Name"] for node in found["Nodes"]] == ["m1"]
            assert [gap["Node"] for gap in found["Missing"]] == ["w1"]
            assert "the figures lack w1" in done.stderr
    finally:
        os.kill(agent, signal.SIGCONT)
