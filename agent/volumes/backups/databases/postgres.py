"""PostgreSQL: `pg_dumpall` and `psql`, as the superuser `POSTGRES_USER`. Pure."""

import re

from agent.volumes.backups.databases.database import Database, Launch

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
_DUMP = "exec pg_dumpall --no-password --no-tablespaces"

# The roles come first in a dump. The superuser exists, and keeps the service's password.
_LOAD = r"""
database=$(setting POSTGRES_DB)
database=${database:-$PGUSER}
role=$(sql -c 'SELECT quote_ident(current_user)' </dev/null)
sql -v name="$database" <<'END'
SELECT format('DROP DATABASE %I', datname) FROM pg_database
WHERE datname = :'name' AND datname NOT IN ('postgres', 'template0', 'template1') \gexec
END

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
without_superuser | PGOPTIONS='-c timescaledb.restoring=on -c statement_timeout=0' \
    sql -o /dev/null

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
[ -z "$others" ] || warn "these roles have their passwords of the backup again: $others"
for name in $(sql -c 'SELECT oid FROM pg_database WHERE NOT datistemplate'); do
    PGDATABASE=$(sql -c "SELECT datname FROM pg_database WHERE oid = $name") \
        psql --no-psqlrc --no-password -q -c ANALYZE
done
"""


def _for_loading(launch: Launch, _: str) -> Launch:
    """Keep the write-ahead log in the restored volume: no other volume is replaced."""
    return Launch({**launch.env, "POSTGRES_INITDB_WALDIR": ""}, launch.command)


POSTGRES = Database(
    name="PostgreSQL",
    images=re.compile(r"postgres(ql)?|postgis|pgvector|timescaledb(-ha)?"),
    variables=("PG_MAJOR",),
    servers=("postgres", "postmaster"),
    markers=("PG_VERSION",),
    connect=_CONNECT,
    dump=_DUMP,
    load=_LOAD,
    for_loading=_for_loading,
)
