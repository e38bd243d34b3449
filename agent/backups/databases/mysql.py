"""MySQL and MariaDB: `mysqldump` in one transaction, as root if its password is known. Pure."""

import re
from collections.abc import Mapping

from agent.backups.databases.database import Database, Launch
from agent.backups.databases.mysql_floats import EXACT_FLOATS

_RANDOM_PASSWORD = ("MYSQL_RANDOM_ROOT_PASSWORD", "MARIADB_RANDOM_ROOT_PASSWORD")
_HEADER_BYTES = 1024
_RELEASE = re.compile(rb"^-- Server version\s+(?![1-7]\.|.*MariaDB)(\d+\.\d+)\.", re.MULTILINE)
"""Finds the release in a dump of MySQL 8 or later, whose system tables keep their columns."""

# The temporary server has no network, and is not the container's first process.
_CONNECT = r"""
client=$(program mariadb mysql)
root_password=$(setting MARIADB_ROOT_PASSWORD MYSQL_ROOT_PASSWORD)
app_user=$(setting MARIADB_USER MYSQL_USER)
app_password=$(setting MARIADB_PASSWORD MYSQL_PASSWORD)
unset MYSQL_HOST MYSQL_TCP_PORT
sql() {
    "$client" --protocol=socket --user="$user" --default-character-set=utf8mb4 \
        --batch --raw --skip-column-names "$@"
}
log_in() {
    user=$1
    export MYSQL_PWD="$2"
    reason=$(sql -e "SELECT CONCAT('offline=', @@skip_networking + 0)" 2>&1 </dev/null)
}

connect() {
    if ! log_in root "$root_password"; then
        case $reason in *"Access denied"*) ;; *) return 1 ;; esac
        [ -n "$app_user" ] && log_in "$app_user" "$app_password" || return 1
    fi
    case $reason in *offline=0) return ;; esac
    reason="it is creating its database"
    case $(cat /proc/1/comm) in mysqld | mariadbd) return ;; esac
    return 1
}
"""

# What a plain dump would stop at, leave out, or read outside its transaction.
_SPECIAL_TABLES = r"""
system="('information_schema', 'performance_schema', 'mysql', 'sys')"
quoted() { printf "CONCAT('\140', REPLACE(%s, '\140', '\140\140'), '\140')" "$1"; }
full_name="CONCAT($(quoted table_schema), '.', $(quoted table_name))"
tables() {
    sql -e "/*!80003 SET information_schema_stats_expiry = 0 */;
        SELECT $1 FROM information_schema.tables
        WHERE table_schema NOT IN $system AND $2 ORDER BY 1" </dev/null
}
listed() { printf '%s\n' "$1" | sed -n '1,5H; 6s/.*/.../; 6H; ${x; s/\n//; s/\n/, /g; p;}'; }

broken_views() {
    checks=$(tables "CONCAT('SHOW FIELDS FROM ', $full_name, ';')" "table_type = 'VIEW'")
    if printf '%s\n' "$checks" | sql >/dev/null 2>&1; then return; fi
    suspects=$(tables "CONCAT($full_name, '\n', table_schema, '.', table_name)" \
        "table_type = 'VIEW'")
    printf '%s\n' "$suspects" | while IFS= read -r view && IFS= read -r name; do
        case $(sql -e "SHOW FIELDS FROM $view" 2>&1 </dev/null) in
        *"ERROR 1356"*) printf '%s\n' "$name" ;;
        esac
    done
}

can_dump_history() {
    case $options in *dump-history*) ;; *) return 1 ;; esac
    [ "$(sql -e "SELECT COUNT(*) FROM information_schema.columns
        WHERE generation_expression = 'ROW START' AND data_type = 'bigint'")" = 0 ]
}

# Prints a line for each table without transactions, which changes when the table does.
unprotected_tables() {
    plain="table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')
        AND engine IN ('MyISAM', 'Aria', 'MEMORY', 'CSV', 'ARCHIVE')"
    checks=$(tables "CONCAT('CHECKSUM TABLE ', $full_name, ';')" "$plain")
    [ -n "$checks" ] || return 0
    printf '%s\n' "$checks" | sql
    tables "CONCAT(table_schema, '.', table_name), update_time" "$plain"
}
"""

# Prints why root seems to have made accounts or rights that the image does not make again.
_WORK_OF_ROOT = r"""
work_of_root() {
    statement='(^|[^a-z_])(CREATE +(USER|ROLE) |GRANT +.* +ON +.* +TO +)'
    grep -lsiE "$statement" /docker-entrypoint-initdb.d/* | sed 's/$/ changes accounts/'
    usual='^GRANT USAGE ON | TO `?PUBLIC'
    grants=$(sql -e 'SHOW GRANTS' </dev/null | grep -cvE "$usual") || true
    [ "$grants" -le 1 ] || echo "$user has further rights"
}
"""

# With a line for each row, a changed row does not shift the rest, which then deduplicates.
_DUMP = r"""
dumper=$(program mariadb-dump mysqldump)
set -- --protocol=socket --user="$user" --default-character-set=utf8mb4 \
    --single-transaction --hex-blob --no-tablespaces \
    --skip-extended-insert --no-autocommit --skip-dump-date --max-allowed-packet=1G
options=$("$dumper" --help)
case $options in *set-gtid-purged*) set -- "$@" --set-gtid-purged=OFF ;; esac

views=$(broken_views)
while IFS= read -r name; do
    [ -z "$name" ] || set -- "$@" --ignore-table="$name"
done <<END
$views
END
versioned=$(tables "$full_name" "table_type = 'SYSTEM VERSIONED'")
if [ -n "$versioned" ] && can_dump_history; then
    set -- "$@" --dump-history
    versioned=
fi

if [ "$user" = root ]; then
    set -- "$@" --all-databases --flush-privileges \
        --ignore-table=mysql.innodb_index_stats --ignore-table=mysql.innodb_table_stats
else
    visible=$(sql -e "SELECT schema_name FROM information_schema.schemata
        WHERE schema_name NOT IN $system")
    set -- "$@" --databases --
    missing=0
    for directory in "$(sql -e 'SELECT @@datadir')"/*/; do
        case ${directory%/} in
        */mysql | */performance_schema | */sys | */lost+found | */'#'*) ;;
        *) missing=$((missing + 1)) ;;
        esac
    done
    while IFS= read -r name; do
        [ -z "$name" ] || { set -- "$@" "$name"; missing=$((missing - 1)); }
    done <<END
$visible
END
    [ "$missing" -le 0 ] ||
        fail "user $user cannot read all databases: set MYSQL_ROOT_PASSWORD to root's password"
    # With a random password, usually nobody has been root to add an account.
    say=doubt signs=$(work_of_root) random=
    if [ -n "$(setting MARIADB_RANDOM_ROOT_PASSWORD MYSQL_RANDOM_ROOT_PASSWORD)" ]; then
        random=", which the server's first start has printed"
        [ -n "$signs" ] || say=warn
    fi
    $say "the dump has no accounts but those that the image makes from its" \
        "variables${signs:+, although $(listed "$signs")}: set MYSQL_ROOT_PASSWORD to root's" \
        "password$random"
fi

before=$(unprotected_tables)
dump_exactly "$@"
after=$(unprotected_tables)
if [ "$before" != "$after" ]; then
    changed=$(printf '%s\n' "$before" "$after" | sort | uniq -u | cut -f1 | uniq)
    doubt "tables without transactions were written to during the dump, and may not match the" \
        "others: $(listed "$changed"). Convert them with ALTER TABLE ... ENGINE=InnoDB"
fi
[ -z "$versioned" ] || doubt "the dump lacks the history of $(listed "$versioned"): that" \
    "needs MariaDB 10.11 or later, and no table that is versioned by transaction IDs"
[ -z "$views" ] || warn "the dump lacks views that refer to something missing:" \
    "$(listed "$views"). Repair or drop them"
"""

# A dump replaces all accounts. Those that the image has just made, with the service's passwords
# and one for its health check, are made again in the same session.
# An empty password is spelled out, or MySQL expires it and MariaDB keeps that of the dump.
# With automatic_sp_privileges, the dump's DROP PROCEDURE would revoke the rights it has loaded.
# An event would change tables that are half loaded.
# MySQL refuses the system tables of an earlier release, so its own get the rows of the dump.
_LOAD = r"""
read_dump() {
    release=$(sql -e 'SELECT @@version' </dev/null) || kill $$
    case ${SHOAL_RELEASE:-none}:$release in
    none:* | *MariaDB* | "${SHOAL_RELEASE:-}:${SHOAL_RELEASE:-}".*) pass_on; return ;;
    esac
    LC_ALL=C sed '/^USE `mysql`;$/,/^-- Current Database: /{
        /^DROP TABLE IF EXISTS `/d
        s/^CREATE TABLE `/CREATE TABLE IF NOT EXISTS `/
        s/^-- Dumping data for table \(`.*`\)$/DELETE FROM \1;/
    }' || kill $$
}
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
    [ "$user" != root ] || echo 'SET sql_log_bin = 0;'
    read_dump
    printf '\nCOMMIT;\n%s\n' "$again"
} | sql --binary-mode --comments --max-allowed-packet=1G >/dev/null

if [ "$user" = root ]; then
    others=$(own_accounts | grep -vxF "$accounts" | tr '\n' ' ')
    [ -z "$others" ] || warn "these accounts have their passwords of the backup again: $others"
fi
if [ -n "$database" ] && [ -z "$(sql --database="$database" -e 'SHOW TABLES')" ]; then
    warn "database $database is empty: the backup has no tables of that name"
fi
"""

# Each server knows only some of these, and ignores the other `loose` ones. What SET PERSIST has
# stored would win over them.
_STAND_ALONE = r"""
set -- "$@" --loose-wsrep-on=OFF --loose-wsrep-provider=none \
    --loose-skip-slave-start --loose-skip-replica-start \
    --loose-group-replication-start-on-boot=OFF --loose-persisted-globals-load=OFF \
    --loose-rpl-semi-sync-master-enabled=OFF --loose-rpl-semi-sync-source-enabled=OFF \
    --read-only=OFF --loose-super-read-only=OFF
"""


def _dump_env(beginning: bytes) -> Mapping[str, str]:
    found = _RELEASE.search(beginning[:_HEADER_BYTES])
    return {"SHOAL_RELEASE": found[1].decode()} if found else {}


def _for_loading(launch: Launch, secret: str) -> Launch:
    """Choose the random password of root, so that the dump is loaded as root.

    With `MARIADB_MASTER_HOST`, the image would make the new database a replica that applies its
    primary's log from the beginning, on top of the dump.
    """
    launch = Launch({**launch.env, "MARIADB_MASTER_HOST": ""}, launch.command)
    if not any(launch.env.get(name) for name in _RANDOM_PASSWORD):
        return launch
    known = dict.fromkeys(("MYSQL_ROOT_PASSWORD", "MARIADB_ROOT_PASSWORD"), secret)
    unset = dict.fromkeys((*_RANDOM_PASSWORD, *(f"{name}_FILE" for name in known)), "")
    return Launch({**launch.env, **unset, **known}, launch.command)


MYSQL = Database(
    name="MySQL",
    images=re.compile(r"mysql(-server)?|mariadb|percona(-server)?"),
    variables=("MYSQL_MAJOR", "MARIADB_VERSION"),
    servers=("mysqld", "mariadbd"),
    markers=("ibdata1", "mysql.ibd"),
    connect=_CONNECT,
    dump=_SPECIAL_TABLES + EXACT_FLOATS + _WORK_OF_ROOT + _DUMP,
    load=_LOAD,
    dump_env=_dump_env,
    for_loading=_for_loading,
    stand_alone=_STAND_ALONE,
)
