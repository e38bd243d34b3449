"""Loads a dump of MySQL or MariaDB into a new server, which may be of another series. Pure."""

import re
from collections.abc import Mapping

_HEADER_BYTES = 1024
_VERSION = re.compile(rb"^-- Server version\s+(\d+\.\d+\.[!-~]+)", re.MULTILINE)

# The dump replaces the system tables, and mariadb-upgrade converts them afterwards. Their
# columns decide that, since a server may have run on the tables of an older series.
# The server keeps `proc` and `event`, which it needs to create the dump's routines and events.
# If the dumped server could not read its routines, they are only rows of its `proc`. Under that
# name, the table cannot be filled from another one.
_MARIADB = r"""
keep_program_tables='
    s/^\([^`]* TABLE[A-Z ]*\)`proc`/\1`dumped_proc`/
    s/^\([^`]* TABLE[A-Z ]*\)`event`/\1`dumped_event`/
    s/^INSERT INTO `proc`/INSERT INTO `dumped_proc`/
    s/^INSERT INTO `event`/INSERT INTO `dumped_event`/'
system_columns() {
    sql -e "SELECT table_name, column_name, column_type FROM information_schema.columns
        WHERE table_schema = 'mysql' ORDER BY 1, 2" </dev/null
}
add_dumped_rows() {
    shared=$(sql -e "SELECT GROUP_CONCAT(CHAR(96), column_name, CHAR(96)) FROM (
        SELECT column_name FROM information_schema.columns WHERE table_schema = 'mysql'
        AND table_name IN ('$1', 'dumped_$1') GROUP BY 1 HAVING COUNT(*) = 2) c")
    [ "$shared" = NULL ] || sql mysql -e "SET sql_log_bin = 0;
        RENAME TABLE $1 TO own_$1;
        INSERT IGNORE INTO own_$1 ($shared) SELECT $shared FROM dumped_$1 WHERE db <> 'sys';
        RENAME TABLE own_$1 TO $1;
        DROP TABLE dumped_$1"
}
upgrade_mariadb() {
    add_dumped_rows proc
    add_dumped_rows event
    [ "$(system_columns)" != "$own_columns" ] || return 0
    if upgrader=$(command -v mariadb-upgrade || command -v mysql_upgrade); then
        "$upgrader" --protocol=socket --user=root --force --upgrade-system-tables >&2 ||
            fail_to_load
    else
        warn "the restored system tables are of another version, and the image has no" \
            "mariadb-upgrade: add that program, and run it with --force"
    fi
}
"""

# MySQL refuses the system tables of another series, so its own get the rows of the dump. They
# have kept their columns since 8.0. The built-in accounts keep the privileges of this series,
# which root needs for the rest of the load. In 8.2, two privileges replaced SET_USER_ID.
_MYSQL = r"""
built_in="host = 'localhost' AND (user = 'root' OR user LIKE 'mysql.%')"
keep_system_tables='
    /^DROP TABLE IF EXISTS `/d
    s/^CREATE TABLE `/CREATE TABLE IF NOT EXISTS `/
    s/^-- Dumping data for table \(`.*`\)$/DELETE FROM \1;/
    s/^INSERT INTO `global_grants`/REPLACE INTO `global_grants`/
    /^DELETE FROM `global_grants`/s/;/ WHERE NOT ('"$built_in);/"
upgrade_mysql() {
    sql -e "SET sql_log_bin = 0;
        /*!80200 INSERT IGNORE INTO mysql.global_grants
            SELECT user, host, successor, with_grant_option FROM mysql.global_grants,
            (SELECT 'SET_ANY_DEFINER' AS successor UNION SELECT 'ALLOW_NONEXISTENT_DEFINER') s
            WHERE priv = 'SET_USER_ID' */;
        /*!80200 DELETE FROM mysql.global_grants WHERE priv = 'SET_USER_ID' */;
        COMMIT"
    locked_out=$(sql -e "SELECT CONCAT(QUOTE(user), '@', QUOTE(host), ' (', plugin, ')')
        FROM mysql.user WHERE account_locked = 'N' AND plugin NOT IN (
            SELECT plugin_name FROM information_schema.plugins WHERE plugin_status = 'ACTIVE'
            UNION SELECT name FROM mysql.plugin)")
    [ -z "$locked_out" ] || warn "these accounts cannot log in, because $server has not" \
        "loaded their plugin: $(printf %s "$locked_out" | tr '\n' ' '). Run ALTER USER ..." \
        "IDENTIFIED WITH caching_sha2_password BY 'PASSWORD' for each"
}
"""

# Chooses sed's commands for the dump, and the function that runs after it.
# The image has already made the app's database, with the default collation of its own series.
_PLAN = r"""
series_of() {
    case $1 in '') return ;; *MariaDB*) product=MariaDB ;; *) product=MySQL ;; esac
    echo "$product ${1%".${1#*.*.}"}"
}
version=$(sql -e 'SELECT @@version' </dev/null)
server=$(series_of "$version") source=$(series_of "${SHOAL_VERSION:-}")
fail_to_load() {
    [ "${source:-$server}" != "$server" ] || exit 1
    fail "if $server cannot load this dump, deploy an image of $source first"
}

case $source:$server in
*:MariaDB*) edits=$keep_program_tables upgrade=upgrade_mariadb own_columns=$(system_columns) ;;
"$server:$server" | :* | MariaDB* | "MySQL "[1-7].*) edits= upgrade=: ;;
*) edits=$keep_system_tables upgrade=upgrade_mysql ;;
esac
system_edits='/^USE `mysql`;$/,/^-- Current Database: /{'"$edits
}"
alter_databases='/^CREATE DATABASE \/\*!32312 IF NOT EXISTS\*\/ `.*` \/\*!40100 .*;$/{
    /^[^`]*`mysql` /!s/^[^`]*\(.*\)/& ALTER DATABASE \1/
}'
"""

# A dump replaces all accounts. Those that the image has just made, with the service's passwords
# and one for its health check, are made again in the same session.
# An empty password is spelled out, or MySQL expires it and MariaDB keeps that of the dump.
# With automatic_sp_privileges, the dump's DROP PROCEDURE would revoke the rights it has loaded.
# An event would change tables that are half loaded.
# A server's own tables may break the rules that it has for new ones.
# A supervisor in the image may kill the server before it has shut down.
_LOAD = r"""
own_accounts() {
    sql -e "SELECT DISTINCT CONCAT(QUOTE(user), '@', QUOTE(host)) FROM mysql.user
        WHERE host <> '' AND user NOT LIKE 'mysql.%' AND user <> 'mariadb.sys'"
}
database=$(setting MARIADB_DATABASE MYSQL_DATABASE)
again=
if [ "$user" = root ]; then
    accounts=$(own_accounts </dev/null)
    again=$(printf '%s\n' "$accounts" | while IFS= read -r account; do
        printf 'CREATE USER IF NOT EXISTS %s;\n' "$account"
        sql -e "/*!80017 SET print_identified_with_as_hex = ON */;
            SHOW CREATE USER $account; SHOW GRANTS FOR $account" </dev/null || kill $$
    done | sed -e '/^GRANT PROXY/d' -e 's/;*$/;/' \
        -e '/^CREATE USER IF NOT EXISTS/!s/^CREATE USER/ALTER USER/' \
        -e "/^ALTER USER/{/ IDENTIFIED /!s/\`;\$/\` IDENTIFIED BY '';/;}" \
        -e "/^ALTER USER/s/\(_password'\) REQUIRE /\1 BY '' REQUIRE /")
    sql -e 'SET GLOBAL max_allowed_packet = 1073741824;
        SET GLOBAL automatic_sp_privileges = 0' </dev/null
    [ "$(sql -e 'SELECT @@event_scheduler' </dev/null)" != ON ] ||
        sql -e 'SET GLOBAL event_scheduler = OFF' </dev/null
fi
{
    [ "$user" != root ] ||
        echo 'SET sql_log_bin = 0 /*M!100104 , enforce_storage_engine = NULL */;'
    echo '/*!80400 SET restrict_fk_on_non_standard_key = OFF */;'
    LC_ALL=C sed -e "$alter_databases" -e "$system_edits" || kill $$
    printf '\nCOMMIT;\n%s\n' "$again"
} | sql --binary-mode --comments --max-allowed-packet=1G >/dev/null || fail_to_load

if [ "$user" = root ]; then
    $upgrade </dev/null
    sql -e 'FLUSH LOCAL TABLES; FLUSH LOCAL ENGINE LOGS'
    others=$(own_accounts | grep -vxF "$accounts" | tr '\n' ' ')
    [ -z "$others" ] || warn "these accounts have their passwords of the backup again: $others"
fi
if [ -n "$database" ] && [ -z "$(sql --database="$database" -e 'SHOW TABLES')" ]; then
    warn "database $database is empty: the backup has no tables of that name"
fi
"""

LOAD = _MARIADB + _MYSQL + _PLAN + _LOAD


def dump_env(beginning: bytes) -> Mapping[str, str]:
    """Return the version of the dumped server, for `LOAD`."""
    found = _VERSION.search(beginning[:_HEADER_BYTES])
    return {"SHOAL_VERSION": found[1].decode()} if found else {}
