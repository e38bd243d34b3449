"""MariaDB in popular images that differ from the official one is dumped and restored."""

from shlex import quote

import pytest

from tests.e2e.images import database_engines as engines
from tests.e2e.images import database_images as images
from tests.e2e.test_exact_copies import app, check_copy_under_writes, scheduled  # noqa: F401
from tests.e2e.test_mysql_series import FILL, ask, back_up, check_objects

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

VARIABLES = engines.MYSQL.service["environment"]
LINUXSERVER = engines.MARIADB._replace(
    import_image=images.import_linuxserver_mariadb,
    service={"image": images.LINUXSERVER_MARIADB, "environment": VARIABLES},
    path="/config",
    client="mariadb -h127.0.0.1 -uroot -N shop -e",  # with a binary log, triggers need root
)
ARIA = engines.MARIADB._replace(
    import_image=images.import_mariadb_aria, service={"image": images.MARIADB_ARIA}
)


def test_linuxserver_mariadb_under_writes_is_restored_exactly(app) -> None:  # noqa: F811
    app.deploy(LINUXSERVER)
    check_copy_under_writes(app)


def test_linuxserver_mariadb_gets_its_settings_back_and_runs_no_init_script(app) -> None:  # noqa: F811
    app.deploy(LINUXSERVER)
    ask(app, FILL, "-uroot shop")
    app.inside(
        "cd /config; echo max_connections=77 >>custom.cnf; mkdir initdb.d;"
        " echo 'CREATE TABLE dropped (n int);' >initdb.d/first.sql"
    )
    back_up(app)
    assert "passed" in app.test_restore()

    app.restore()

    as_reader = "SET ROLE auditor; CALL shop.list_notes(); SELECT @@max_connections"
    assert ask(app, as_reader, "-ureader -pread-word") == ["1", "77"]
    assert "dropped" not in app.ask("SHOW TABLES")
    assert app.inside("ls /config/initdb.d") == "first.sql"
    back_up(app)


def test_float_that_changes_late_in_a_dump_is_exact_with_read_committed(app) -> None:  # noqa: F811
    app.deploy(LINUXSERVER)
    app.ask("CREATE TABLE t (id int PRIMARY KEY, f float); INSERT INTO t VALUES (1, 1234567)")
    dumper = f"""#!/bin/sh -e
        "$0.real" "$@"
        case "$*" in *--events*) sleep 3; {LINUXSERVER.client} 'UPDATE t SET f = 0' ;; esac"""
    app.inside(
        "cd /usr/bin; mv mariadb-dump mariadb-dump.real;"
        f" printf %s {quote(dumper)} >mariadb-dump; chmod 755 mariadb-dump"
    )
    back_up(app)

    app.restore()

    assert app.ask("SELECT f + 0e0 FROM t") == ["1234567"]


def test_mariadb_without_innodb_is_dumped_and_restored(app) -> None:  # noqa: F811
    (app.directory / "password").write_text("word")
    variables = {
        **VARIABLES,
        "MYSQL_ROOT_PASSWORD": "",
        "MYSQL_ROOT_PASSWORD__FILE": "/password",
    }
    volumes = [f"data:{ARIA.path}", "./password:/password:ro"]
    app.deploy(ARIA, environment=variables, volumes=volumes)
    app.ask(ARIA.fill)
    content = app.ask(ARIA.content)
    assert " dump " in app.back_up()
    app.ask("DELETE FROM kept")

    app.restore()

    assert app.ask(ARIA.content) == content


def test_mariadb_that_enforces_innodb_loads_its_system_tables(app) -> None:  # noqa: F811
    app.deploy(engines.MARIADB, command="--enforce-storage-engine=InnoDB")
    ask(app, FILL)
    back_up(app)

    app.restore()

    check_objects(app, "1")
