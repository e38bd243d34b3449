"""Real MariaDB and MySQL servers go to their next series and back, with their backups."""

import re
from functools import partial
from shlex import quote

import pytest

from tests.e2e.images import database_engines as engines
from tests.e2e.images import database_images as images
from tests.e2e.images.database_engines import DatabaseApp, Engine
from tests.e2e.test_exact_copies import app, scheduled  # noqa: F401 - fixtures
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1200)]

# A dump has `archive` before the system tables, and `shop` after them.
FILL = """
    ALTER DATABASE shop COLLATE utf8mb4_unicode_ci;
    CREATE TABLE notes (id int PRIMARY KEY, doubled int, f float);
    CREATE INDEX not_unique ON notes (doubled);
    CREATE FUNCTION twice(n int) RETURNS int DETERMINISTIC RETURN 2 * n;
    CREATE TRIGGER fill BEFORE INSERT ON notes FOR EACH ROW SET NEW.doubled = 2 * NEW.id;
    CREATE PROCEDURE list_notes() SELECT GROUP_CONCAT(id ORDER BY id) FROM notes;
    CREATE VIEW checked AS SELECT MIN(doubled <=> twice(id) AND f = 1234567) AS ok FROM notes;
    CREATE TABLE ticks SELECT 0 AS n;
    CREATE EVENT tick ON SCHEDULE EVERY 1 HOUR DISABLE DO UPDATE ticks SET n = n + 1;
    /*!80400 SET restrict_fk_on_non_standard_key = OFF */;
    CREATE TABLE tags (n int, FOREIGN KEY (n) REFERENCES notes (doubled));
    CREATE DATABASE archive;
    CREATE FUNCTION archive.one() RETURNS int DETERMINISTIC RETURN 1;
    CREATE USER reader IDENTIFIED BY 'read-word';
    CREATE ROLE auditor;
    GRANT EXECUTE ON PROCEDURE list_notes TO auditor;
    GRANT auditor TO reader;
    GRANT ALL ON archive.* TO reader;
    INSERT INTO notes (id, f) VALUES (1, 1234567)"""
SYSTEM_COLUMNS = """SELECT table_name, column_name, data_type FROM information_schema.columns
    WHERE table_schema = 'mysql' ORDER BY 1, 2"""


def engine_of(image: str, **variables: str) -> Engine:
    engine = engines.MARIADB if image.startswith("mariadb") else engines.MYSQL
    return engine._replace(
        import_image=partial(engine.import_image, name=image),
        service={"image": image, "environment": {**engine.service["environment"], **variables}},
    )


def ask(app: DatabaseApp, text: str, login: str = "-uroot -pword shop") -> list[str]:  # noqa: F811
    """Run statements once, when the server is ready."""
    app.ask(app.engine.ping)
    client = app.engine.client.split()[0]
    said = app.inside(
        f"{client} -h127.0.0.1 -N {login} -e {quote(text)} 2>/tmp/e || cat /tmp/e"
    )
    assert "ERROR" not in said, said
    return said.split()


def back_up(app: DatabaseApp) -> str:  # noqa: F811
    """Take a backup that is a dump without doubts, and return its ID."""
    assert re.search(r" dump .* ok\b", app.back_up())
    return max(re.findall(r"\d{8}-\d{6}", app.shoal("app", "backups", app.name)))


def restore(app: DatabaseApp, backup: str, status: int = 0) -> str:  # noqa: F811
    return app.shoal("app", "restore", app.name, "--yes", f"--backup={backup}", status=status)


def check_objects(app: DatabaseApp, notes: str) -> None:  # noqa: F811
    """Use all that `FILL` has made. This adds a note, which the next restore has to remove."""
    as_reader = "SET ROLE auditor; CALL shop.list_notes(); SELECT archive.one()"
    assert ask(app, as_reader, "-ureader -pread-word") == [notes, "1"]
    assert "ALL PRIVILEGES ON `archive`" in " ".join(ask(app, "SHOW GRANTS FOR reader"))
    ask(app, "INSERT INTO notes (id, f) SELECT MAX(id) + 1, 1234567 FROM notes")
    assert ask(app, "SELECT ok, @@collation_database FROM checked") == [
        "1",
        "utf8mb4_unicode_ci",
    ]
    ask(app, "UPDATE ticks SET n = 0; SET GLOBAL event_scheduler = ON")
    ask(app, "ALTER EVENT tick ON SCHEDULE EVERY 1 SECOND ENABLE")
    eventually(lambda: app.ask("SELECT n FROM ticks"), lambda found: found != ["0"])
    ask(app, "ALTER EVENT tick DISABLE")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (images.MARIADB, images.MARIADB_11),
        (images.MYSQL_8_0, images.MYSQL),
        (images.MYSQL, images.MYSQL_9),
    ],
)
def test_server_goes_to_its_next_series_and_back(app, old: str, new: str) -> None:  # noqa: F811
    app.deploy(engine_of(old))
    ask(app, FILL)
    old_version = ask(app, "SELECT @@version")
    old_backup = back_up(app)
    check_objects(app, "1")
    restore(app, old_backup)
    check_objects(app, "1")

    said = app.deploy(engine_of(new, MARIADB_AUTO_UPGRADE="1"))
    assert f"shoal rollback {app.name} --with-data" in " ".join(said.split())
    assert ask(app, "SELECT @@version") != old_version
    check_objects(app, "1,2")
    upgraded = ask(app, SYSTEM_COLUMNS)
    new_backup = back_up(app)

    restore(app, old_backup)
    check_objects(app, "1")
    assert ask(app, SYSTEM_COLUMNS) == upgraded
    back_up(app)
    restore(app, new_backup)
    check_objects(app, "1,2,3")

    app.shoal("rollback", app.name, "--with-data", "--yes")
    assert ask(app, "SELECT @@version") == old_version
    check_objects(app, "1,2")

    restore(app, new_backup)
    check_objects(app, "1,2,3")
    back_up(app)


def test_mariadb_with_outdated_system_tables_is_dumped_with_a_doubt(app) -> None:  # noqa: F811
    app.deploy(engine_of(images.MARIADB))
    ask(app, FILL)
    assert "MARIADB_AUTO_UPGRADE" in app.deploy(engine_of(images.MARIADB_11))
    without_upgrade = back_up(app)
    # Debian's two series have the same columns here; 10.2 lacks this one.
    ask(app, "ALTER TABLE mysql.proc DROP aggregate")
    app.shoal("app", "restart", app.name)

    said = app.back_up(status=1)
    assert re.search("cannot read its routines.*MARIADB_AUTO_UPGRADE=1", said)
    assert "shop.checked" in said
    doubted = max(re.findall(r"\d{8}-\d{6}", app.shoal("app", "backups", app.name)))
    ask(app, "ALTER TABLE mysql.event MODIFY definer char(141) NOT NULL")  # as in 10.5
    assert "cannot read its routines and events" in app.back_up(status=1)

    app.deploy(engine_of(images.MARIADB_11, MARIADB_AUTO_UPGRADE="1"))
    check_objects(app, "1")
    upgraded = ask(app, SYSTEM_COLUMNS)
    back_up(app)

    restore(app, doubted)
    assert ask(app, "CALL list_notes(); SELECT twice(2), archive.one()") == ["1", "4", "1"]
    assert ask(app, SYSTEM_COLUMNS) == upgraded
    back_up(app)
    restore(app, without_upgrade)
    check_objects(app, "1")
    assert ask(app, SYSTEM_COLUMNS) == upgraded


def test_dump_that_an_older_series_cannot_load_stops_nothing(app) -> None:  # noqa: F811
    app.deploy(engine_of(images.MARIADB))
    ask(app, FILL)
    app.deploy(engine_of(images.MARIADB_11))
    ask(app, "CREATE TABLE new (t text COLLATE utf8mb4_0900_ai_ci)")
    newer = back_up(app)
    app.shoal("rollback", app.name, "--with-data", "--yes")
    app.inside("touch /same-container")

    said = " ".join(restore(app, newer, status=1).split())

    assert re.search("Unknown collation.*deploy an image of MariaDB 11.8", said)
    assert "same-container" in app.inside("ls /")
    check_objects(app, "1")


def test_accounts_of_mysql_8_0_are_converted_or_named_in_8_4(app) -> None:  # noqa: F811
    native = "--default-authentication-plugin=mysql_native_password"
    app.deploy(engine_of(images.MYSQL_8_0), command=native)
    ask(
        app,
        "CREATE USER legacy IDENTIFIED BY 'a'; CREATE TABLE t (n int);"
        " CREATE USER migrator IDENTIFIED WITH caching_sha2_password BY 'b';"
        " GRANT SET_USER_ID ON *.* TO migrator; GRANT ALL ON shop.* TO migrator",
    )
    back_up(app)
    app.deploy(engine_of(images.MYSQL))

    said = " ".join(app.restore().split())

    assert "cannot log in" in said
    assert re.findall(r"(\S+) \(mysql_native_password\)", said) == ["'legacy'@'%'"]
    ask(app, "CREATE DEFINER = app VIEW v AS SELECT 1", "-umigrator -pb shop")
    ask(app, "ALTER USER legacy IDENTIFIED WITH caching_sha2_password BY 'a'")
    assert ask(app, "SELECT 1", "-ulegacy -pa") == ["1"]
    back_up(app)
