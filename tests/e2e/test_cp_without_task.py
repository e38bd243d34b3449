"""`shoal cp` and `shoal run` for services that are stopped, crash, or are not deployed."""

import re
import shlex
import signal
import subprocess
import tarfile

import pytest

from tests.e2e.test_forward_and_cp import Laptop
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

APP = "repair"
FILES = {
    "compose.yaml": """
        x-base: &base
          image: busybox
          init: true
          restart: always
          command: [sh, -c, "grep -qs broken /data/conf || exec sleep 9999; sleep 0.3; exit 1"]
          deploy:
            update_config: {monitor: 1s}
            placement: {constraints: [node.hostname == w1]}
        services:
          repair:
            <<: *base
            volumes:
              - data:/data
              - data:/read-only:ro
              - /anonymous
              - ./settings:/settings
              - ./one.conf:/etc/one.conf
              - ./fixed.conf:/etc/fixed.conf:ro
          admin: {<<: *base, privileged: true, volumes: ["admin:/data"]}
          tool: {image: busybox, profiles: [tools], deploy: {replicas: 0}}
          hello: {image: busybox, profiles: [greetings], command: [echo, hello]}
        volumes: {data: {}, admin: {}}
    """,
    "settings/a.conf": "seeded",
    "one.conf": "seeded",
    "fixed.conf": "seeded",
    "new": "new",
}


@pytest.fixture(scope="module")
def deployed(cluster, tmp_path_factory):
    folder = tmp_path_factory.mktemp("project") / APP
    write_files(folder, FILES)
    found = Laptop(
        folder,
        DOCKER_HOST=cluster.hosts["m1"]["docker_host"],
        SHOAL_BACKUP_PASSPHRASE="a long passphrase",
    )
    try:
        found.run("deploy")
        yield found
    finally:
        found.run("rm", APP, "--yes", "--volumes")


@pytest.fixture
def laptop(deployed):
    yield deployed
    deployed.run("app", "start", APP)


def read(laptop, *paths):
    return [text.strip() for text in laptop.run("exec", APP, "cat", *paths)[0].split()]


def step_in(message, start):
    """Return the words of the command that a message names."""
    return shlex.split(re.search(rf"{start}[^`\n]*", message)[0])[1:]


def test_copy_reaches_every_kind_of_volume_of_a_stopped_service(laptop, tmp_path):
    laptop.run("exec", APP, "sh", "-c", "echo old | tee /data/a /anonymous/a; chown 7 /data/a")
    laptop.run("app", "stop", APP, "--yes")
    laptop.run("cp", f"{APP}:/anonymous/a", tmp_path)
    assert (tmp_path / "a").read_text() == "old\n"
    (tmp_path / "a").write_text("new\n")
    paths = ("/data/a", "/anonymous/a", "/settings/a.conf", "/etc/one.conf")
    for path in paths:
        assert "on w1\n" in laptop.run("cp", tmp_path / "a", f"{APP}:{path}")[1]
    assert "read-only" in laptop.refusal("cp", "new", f"{APP}:/read-only/")
    laptop.run("app", "start", APP)
    assert read(laptop, *paths) == ["new"] * len(paths)
    assert laptop.run("exec", APP, "stat", "-c%u", "/data/a")[0] == "7\n"


def test_copy_onto_a_mounted_file_works_unless_it_is_read_only(laptop):
    laptop.run("cp", "new", f"{APP}:/etc/one.conf")
    assert "is mounted read-only" in laptop.refusal("cp", "new", f"{APP}:/etc/fixed.conf")
    assert read(laptop, "/etc/one.conf") == ["new"]


def test_path_outside_the_volumes_is_refused_with_steps_that_work(laptop, tmp_path):
    laptop.run("cp", "new", f"{APP}:/log")
    laptop.run("app", "stop", APP, "--yes")
    message = laptop.refusal("cp", f"{APP}:/log", tmp_path)
    assert "/log is not in a volume" in message
    laptop.run(*step_in(message, "shoal cp --stopped")[:-1], tmp_path)
    assert (tmp_path / "log").read_text() == (laptop.folder / "new").read_text()
    laptop.run(*step_in(laptop.refusal("cp", "new", f"{APP}:/etc/"), "shoal app start"))
    laptop.run("cp", "new", f"{APP}:/etc/")


def test_copy_repairs_a_service_that_keeps_crashing(laptop, tmp_path):
    laptop.run("exec", APP, "sh", "-c", "echo broken >/data/conf")
    laptop.run("app", "restart", f"{APP}/{APP}", "--yes", status=1)
    for number in range(8):
        (tmp_path / "conf").write_text(text := f"broken {number}")
        laptop.run("cp", tmp_path / "conf", f"{APP}:/data/")
        laptop.run("cp", f"{APP}:/data/conf", tmp_path / "back")
        assert (tmp_path / "back").read_text() == text
    laptop.run("cp", "new", f"{APP}:/data/conf")
    laptop.run("app", "restart", f"{APP}/{APP}", "--yes")
    assert read(laptop, "/data/conf") == ["new"]


def test_token_copies_with_the_rights_of_exec_and_is_audited(laptop, tmp_path):
    user = Laptop(laptop.folder, SHOAL_TOKEN=laptop.run("token", "create", "--app", APP)[0])
    try:
        laptop.run("app", "stop", APP, "--yes")
        user.run("cp", "new", f"{APP}:/data/by-token")
        user.run("cp", f"{APP}:/data/by-token", tmp_path)
        user.run("app", "start", f"{APP}/{APP}")
        for paths in (("new", "admin:/data/"), ("admin:/data", tmp_path)):
            assert "Privileged: that needs the role admin" in user.refusal("cp", *paths)
        log = laptop.run("audit")[0]
        for action in ("cp-in.*path /data", "cp-out.*path /data/by-token"):
            assert re.search(f"{APP}-ci.*{action}", log), log
    finally:
        laptop.run("token", "rm", f"{APP}-ci")


def test_stalled_copy_holds_the_volume_until_a_restore_ends_it(laptop, tmp_path):
    laptop.run("app", "stop", APP, "--yes")
    laptop.run("volume", "backup", f"{APP}/data", tmp_path / "saved.tar.gz")
    pipe = subprocess.PIPE
    with laptop.start("cp", "-", f"{APP}:/data", stdin=pipe, stderr=pipe) as copy:
        try:
            copy.stdin.buffer.write(tarfile.TarInfo("begun").tobuf() * 400)
            copy.stdin.flush()
            assert "shoal cp" in "".join(laptop.run("app", "start", f"{APP}/{APP}", status=1))
            assert "shoal cp" in laptop.refusal("volume", "rm", f"{APP}/data", "--yes")
            laptop.run(
                "volume",
                "restore",
                f"{APP}/data",
                tmp_path / "saved.tar.gz",
                "--force",
                "--yes",
            )
            eventually(lambda: copy.poll() == 1)
            assert "may be incomplete" in copy.stderr.read()
        finally:
            copy.kill()
    laptop.run("app", "start", APP)
    assert "begun" not in laptop.run("exec", APP, "ls", "/data")[0]


@pytest.mark.parametrize("service", ["tool", "hello"])
def test_run_of_an_inactive_profile_names_a_deploy_that_works(laptop, service):
    message = laptop.refusal("run", service, "echo", "ran")
    assert "its profile is not active" in message
    laptop.run(*step_in(message, "shoal deploy"))
    assert laptop.run("run", service, "echo", "ran")[0] == "ran\n"
    assert "not deployed" not in laptop.refusal("run", "tol")


def test_advised_step_ends_a_copy_whose_client_hangs(laptop):
    laptop.run("app", "stop", APP, "--yes")
    with laptop.start("cp", "-", f"{APP}:/data", stdin=subprocess.PIPE) as copy:
        try:
            copy.stdin.buffer.write(tarfile.TarInfo("hung").tobuf() * 400)
            copy.stdin.flush()
            copy.send_signal(signal.SIGSTOP)
            said = "".join(laptop.run("app", "start", f"{APP}/{APP}", status=1))
            laptop.run(*step_in(said, "shoal app stop"))
            laptop.run("app", "start", f"{APP}/{APP}")
        finally:
            copy.kill()


def test_killed_copy_frees_the_service(cluster, laptop):
    laptop.run("app", "stop", APP, "--yes")
    with laptop.start("cp", "-", f"{APP}:/data", stdin=subprocess.PIPE) as copy:
        copy.stdin.buffer.write(tarfile.TarInfo("killed").tobuf() * 400)
        copy.stdin.flush()
        copy.kill()
    eventually(lambda: "-cp-" not in cluster.docker("m1", "service", "ls"))
    laptop.run("app", "start", f"{APP}/{APP}")
