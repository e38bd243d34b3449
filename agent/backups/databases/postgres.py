"""PostgreSQL: `pg_dumpall` and `psql`, as the superuser `POSTGRES_USER`. Pure."""

import re

from agent.backups.databases.database import Database, Launch

STANDBY_FILES = frozenset(("standby.signal", "recovery.conf"))
_SQL_ERROR = 3
"""The exit status of `psql` after a statement has failed."""

# postmaster.pid has the pid, the port, the socket's directory and the address in lines 1, 4, 5
# and 6. The temporary server has no address, and is not the container's first process.
_CONNECT = r"""
user=$(setting POSTGRES_USER)
password=$(setting POSTGRES_PASSWORD)
export PGUSER="${user:-postgres}" PGPASSWORD="${password:-${PGPASSWORD:-}}"
unset PGHOST PGHOSTADDR PGDATABASE PGSERVICE PGOPTIONS PGCLIENTENCODING
program psql >/dev/null
sql() { psql --no-psqlrc --no-password -qAt -v ON_ERROR_STOP=1 -d template1 "$@"; }

connect() {
    reason="it has not started"
    state=$(cat "${SHOAL_DATA:-${PGDATA:-/var/lib/postgresql/data}}/postmaster.pid" 2>&1) ||
        return 1
    line() { printf '%s\n' "$state" | sed -n "$1p"; }
    [ "$(line 1)" = 1 ] || [ -n "$(line 6)" ] || return 1
    export PGPORT="$(line 4)" PGHOST="$(line 5)"
    reason=$(sql -c 'SELECT 1' 2>&1 </dev/null) && return
    case $reason in *authentication*|*"no password"*|*"does not exist"*) fail "$reason" ;; esac
    return 1
}
"""

# A restore has only this volume, so every table has to be in the default tablespace.
# pg_dumpall omits the settings and rights of the two databases that every server has. They go
# between the roles and the first database, where pg_dump has them for any other.
_DUMP = r"""
closed=$(sql -c "SELECT string_agg(datname, ', ') FROM pg_database
    WHERE NOT datallowconn AND datname <> 'template0'")
[ -z "$closed" ] || doubt "the dump lacks databases that accept no connections: $closed." \
    "Open them with ALTER DATABASE ... ALLOW_CONNECTIONS true"
properties=
for name in $(sql -c "SELECT datname FROM pg_database
    WHERE datallowconn AND datname IN ('postgres', 'template1')"); do
    part=$(pg_dump --no-password --no-tablespaces --create --schema-only \
        --schema=pg_catalog --exclude-schema=pg_catalog "$name")
    properties=$(printf '%s\n' "$properties" "$part" | sed "/^CREATE DATABASE $name WITH /d")
done
with_properties() {
    while IFS= read -r line; do
        case $line in '\connect '*) printf '%s\n' "$properties" "$line"; break ;; esac
        printf '%s\n' "$line"
    done
    pass_on
}
trap 'exit 1' TERM
{ pg_dumpall --no-password --no-tablespaces || kill $$; } | with_properties
"""

# The roles come first in a dump. The superuser exists, and keeps the service's password,
# except in an upgrade.
#
# A dump empties search_path, so a function that names another without its schema fails in an
# index or a generated column. A repair gives each database, before its first table, its own
# path, the extensions' schemas, and those whose functions cannot be mistaken for another's.
# A user's function can then take the place of a built-in one, so the first attempt has no path.
_LOAD = r"""
export PGOPTIONS='-c statement_timeout=0 -c default_transaction_read_only=off'
PGOPTIONS="$PGOPTIONS -c synchronous_commit=local"
database=$(setting POSTGRES_DB)
database=${database:-$PGUSER}
role=$(sql -c 'SELECT quote_ident(current_user)' </dev/null)
sql -o /dev/null -v name="$database" <<'END'
SELECT format('ALTER DATABASE %I ALLOW_CONNECTIONS false', datname),
    format('SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datid = %s', oid),
    format('DROP DATABASE %I', datname)
FROM pg_database
WHERE datname = :'name' AND datname NOT IN ('postgres', 'template0', 'template1') \gexec
END

[ -z "${SHOAL_NO_PASSWORD:-}${SHOAL_UPGRADE:-}" ] || password=
without_superuser() {
    while IFS= read -r line; do
        case $line in
        "CREATE ROLE $role;") continue ;;
        "ALTER ROLE $role WITH "*) [ -z "$password" ] || continue ;;
        "GRANT "*" GRANTED BY "*";") line="${line% GRANTED BY *};" ;;
        esac
        printf '%s\n' "$line"
        case $line in '\connect '*) break ;; esac
    done
    pass_on
}
path="SELECT pg_catalog.set_config('search_path', concat_ws(', ', 'pg_catalog', \
(SELECT nullif(reset_val, '') FROM pg_settings WHERE name = 'search_path'), 'public', \
(SELECT string_agg(DISTINCT extnamespace::regnamespace::text, ', ') FROM pg_extension), \
(SELECT string_agg(id::regnamespace::text, ', ') FROM (SELECT id FROM \
    (SELECT pronamespace AS id, min(pronamespace) OVER w = max(pronamespace) OVER w AS alone \
    FROM pg_proc WINDOW w AS (PARTITION BY proname)) AS functions \
    GROUP BY id HAVING bool_and(alone)) AS schemas)), false);"
with_search_path() {
    [ -n "${SHOAL_REPAIR:-}" ] || { cat || [ $? = 141 ] || kill $$; return; }
    table='^-- Name: .*; Type: TABLE; '
    LC_ALL=C sed -e '/^COPY .* FROM stdin;$/,/^\\\.$/b' \
        -e "/^-- Dumped by pg_dump /,/$table/s/$table/$path &/" ||
        [ $? = 141 ] || kill $$ # 141: psql has ended, and says why
}
without_superuser | with_search_path |
    PGOPTIONS="$PGOPTIONS -c timescaledb.restoring=on" sql -o /dev/null
[ -z "${SHOAL_REPAIR:-}" ] ||
    warn "the dump loaded only with a search_path, so a view may now call a user's function" \
        "in place of a built-in one of the same name: in functions, give each name its schema"

created=$(sql -v name="$database" <<'END'
SELECT string_agg(datname, ', ') FROM pg_database WHERE NOT datistemplate
HAVING NOT bool_or(datname = :'name');
SELECT format('CREATE DATABASE %I', :'name')
WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \gexec
END
)
[ -z "$created" ] || warn "database $database is empty: the backup has only $created"
others=$(sql -c "SELECT string_agg(rolname, ', ') FROM pg_authid
    WHERE rolcanlogin AND rolpassword IS NOT NULL AND rolname <> current_user")
[ -z "$others" ] || [ -n "${SHOAL_UPGRADE:-}" ] ||
    warn "these roles have their passwords of the backup again: $others"
for name in $(sql -c 'SELECT oid FROM pg_database WHERE NOT datistemplate'); do
    PGDATABASE=$(sql -c "SELECT datname FROM pg_database WHERE oid = $name") \
        psql --no-psqlrc --no-password -q -c ANALYZE ||
        warn "a database has no statistics yet, and may be slow: run ANALYZE in it"
done
stopped=$(sql -c "SELECT string_agg(subname, ', ') FROM pg_subscription" 2>/dev/null) || true
[ -z "$stopped" ] || warn "these subscriptions are disabled, and follow no publisher: $stopped"
[ "$(sql -c 'SHOW archive_mode')" = off ] ||
    warn "the write-ahead log begins again: give archive_command a new, empty archive"
"""


def _for_loading(launch: Launch, secret: str) -> Launch:
    """Keep the write-ahead log in the restored volume: no other volume is replaced.

    The jobs of pg_cron would change tables that are half loaded. A standby's service often
    has no password, without which the image creates no database. The dump's then replaces ours.
    """
    env = {**launch.env, "POSTGRES_INITDB_WALDIR": ""}
    is_open = env.get("POSTGRES_HOST_AUTH_METHOD") == "trust"
    if not (is_open or env.get("POSTGRES_PASSWORD") or env.get("POSTGRES_PASSWORD_FILE")):
        env |= {"POSTGRES_PASSWORD": env.get("PGPASSWORD") or secret, "SHOAL_NO_PASSWORD": "1"}
    command = tuple(launch.command)
    if "postgres" in command[:2] or (command[1:2] == ("-c",) and "entrypoint" in command[0]):
        command += ("-c", "cron.launch_active_jobs=off")
    return Launch(env, command)


POSTGRES = Database(
    name="PostgreSQL",
    images=re.compile(r"postgres(ql)?|postgis|pgvector|timescaledb(-ha)?"),
    variables=("PG_MAJOR",),
    servers=("postgres", "postmaster"),
    markers=("PG_VERSION",),
    connect=_CONNECT,
    dump=_DUMP,
    load=_LOAD,
    repairable_status=_SQL_ERROR,
    for_loading=_for_loading,
)
