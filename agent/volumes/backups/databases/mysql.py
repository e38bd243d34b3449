"""MySQL and MariaDB: `mysqldump` in one transaction, as root if its password is known. Pure."""

import re

from agent.volumes.backups.databases.database import Database, Launch

_RANDOM_PASSWORD = ("MYSQL_RANDOM_ROOT_PASSWORD", "MARIADB_RANDOM_ROOT_PASSWORD")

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

# With a line for each row, a changed row does not shift the rest, which then deduplicates.
_DUMP = r"""
dumper=$(program mariadb-dump mysqldump)
set -- --protocol=socket --user="$user" --default-character-set=utf8mb4 \
    --single-transaction --routines --events --triggers --hex-blob --no-tablespaces \
    --skip-extended-insert --no-autocommit --skip-dump-date --max-allowed-packet=1G
case $("$dumper" --help) in *set-gtid-purged*) set -- "$@" --set-gtid-purged=OFF ;; esac
if [ "$user" = root ]; then
    exec "$dumper" "$@" --all-databases --flush-privileges \
        --ignore-table=mysql.innodb_index_stats --ignore-table=mysql.innodb_table_stats
fi

visible=$(sql -e "SELECT schema_name FROM information_schema.schemata WHERE schema_name
    NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys')")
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
warn "the dump has no accounts, because MYSQL_ROOT_PASSWORD is not root's password"
exec "$dumper" "$@"
"""

# A dump replaces all accounts. Those that the image has just made, with the service's passwords
# and one for its health check, are made again in the same session.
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
        -e '/^CREATE USER IF NOT EXISTS/!s/^CREATE USER/ALTER USER/')
    sql -e 'SET GLOBAL max_allowed_packet = 1073741824' </dev/null
fi
{
    [ "$user" != root ] || echo 'SET sql_log_bin = 0;'
    pass_on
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


def _for_loading(launch: Launch, secret: str) -> Launch:
    """Choose the random password of root, so that the dump is loaded as root."""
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
    dump=_DUMP,
    load=_LOAD,
    for_loading=_for_loading,
)
