"""Real databases that Shoal cannot dump, or whose server has another name, are backed up."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.images import database_engines as engines
from tests.e2e.images.database_engines import DatabaseApp
from tests.e2e.test_exact_copies import app, scheduled
from tests.e2e.volume_jobs import HOST
from tests.polling import eventually

__all__ = ["app", "scheduled"]

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]


@pytest.mark.parametrize(
    ("engine", "programs", "rows", "flush"),
    [
        (engines.POSTGRES, "pg_dumpall", "generate_series(1, 200000) seq", "; CHECKPOINT"),
        (engines.MARIADB, "mysqldump mariadb-dump", "seq_1_to_200000", ""),
    ],
    ids=["postgres", "mariadb"],
)
def test_files_after_failed_dump_and_last_good_dump_both_restore(
    app: DatabaseApp, engine: engines.Engine, programs: str, rows: str, flush: str
) -> None:
    """The writes keep reaching the data files, so a copy of one file after another breaks."""
    write = engine.write.replace(
        "COMMIT", "UPDATE big SET n = n + 1 WHERE id % 100 = 0; COMMIT"
    )
    app.deploy(engine._replace(write=write + flush))
    app.ask(engine.fill)
    columns = "seq AS id, 0 AS n, repeat(md5(concat(seq)), 6) AS filler"
    app.ask(f"CREATE TABLE big AS SELECT {columns} FROM {rows}")
    content = app.ask(engine.content)
    app.back_up()
    app.inside(f"for name in {programs}; do ln -sf /bin/false $(command -v $name); done")
    app.keep_writing()
    before = eventually(lambda: int(app.ask(engine.counters)[0]), bool)

    said = app.back_up(status=1)
    assert re.search("files .* failed .* dump of service db failed.* after a power cut", said)
    assert "(files, may be damaged)" in app.shoal("app", "backups", app.name)
    restore = ("app", "restore", app.name, "--yes", "--no-backup")
    _, doubted = re.findall(r"use --backup ([\d-]+)", app.shoal(*restore, status=1))
    plan = " ".join(app.shoal(*restore, "--backup", doubted).split())

    first, second = map(int, app.ask(engine.counters))
    assert before <= first == second
    assert app.ask("SELECT sum(n) FROM big") == [str(2000 * first)]
    assert app.ask(engine.content) == content
    (command,) = re.findall("db failed.* last good backup is of .*?`shoal (.*?)`", plan)
    app.shoal(*command.split(), "--yes", "--no-backup")
    assert app.ask(engine.counters) == ["0", "0"]


def test_postgres_under_another_name_is_dumped_or_else_doubted(app: DatabaseApp) -> None:
    wrap = """cd /usr/lib/postgresql/15/bin
        [ -e .postgres-wrapped ] || mv postgres .postgres-wrapped
        printf '#!/bin/sh\\nexec %s/.postgres-wrapped "$$@"' $$PWD >postgres; chmod 755 postgres
        exec docker-entrypoint.sh postgres"""
    app.deploy(engine := engines.POSTGRES, entrypoint=["sh", "-c", wrap])
    app.ask(engine.fill)
    assert app.inside("cat /proc/1/comm") == ".postgres-wrapp"
    assert " dump " in app.back_up()
    app.ask(engine.write)
    app.restore()
    assert app.ask(engine.counters) == ["0", "0"]

    app.inside("ln -sf /bin/false $(command -v pg_dumpall)")
    assert re.search("files .* damaged .* dump of service db failed", app.back_up(status=1))


def test_empty_dump_and_paused_container_fail_with_their_files_saved(app: DatabaseApp) -> None:
    labels = {"shoal.backup.dump": "exit 0", "shoal.backup.restore": "cat"}
    check = {"test": "sleep 0.3", "interval": "50ms", "timeout": "1s", "retries": 1}
    app.deploy(engines.SQLITE, deploy={"labels": labels}, healthcheck=check)
    app.ask(engines.SQLITE.fill)
    assert re.search("files .* failed .* wrote nothing .* power cut", app.back_up(status=1))

    (container,) = app.cluster.containers_on(HOST, f"{app.name}_db")
    app.cluster.docker(HOST, "pause", container)
    assert "no copy of one instant" in app.back_up(status=1)
    app.cluster.docker(HOST, "unpause", container)
    app.ask(engines.SQLITE.ping)
    assert list(app.cluster.containers_on(HOST, f"{app.name}_db")) == [container]
    events = ("events", "--since=10m", "--until=0s", "--filter=event=health_status")
    seen = app.cluster.docker(HOST, *events)
    assert "healthy" in seen
    assert "status: unhealthy" not in seen


def test_dump_of_a_task_that_is_replaced_saves_no_files(app: DatabaseApp) -> None:
    dump = "echo rows; if [ -e /tmp/slow ]; then touch /tmp/dumping; sleep 600; fi"
    labels = {"shoal.backup.dump": dump, "shoal.backup.restore": "cat"}
    app.deploy(engines.SQLITE, deploy={"labels": labels})
    app.back_up()
    app.inside("touch /tmp/slow")
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(app.back_up, status=1)
        eventually(lambda: app.inside("ls /tmp"), lambda names: "dumping" in names)
        app.cluster.docker(HOST, "service", "update", "-d", "--force", f"{app.name}_db")
    assert re.search("dump .* failed .* starting or stopping", backup.result())
    assert "(files" not in app.shoal("app", "backups", app.name)
