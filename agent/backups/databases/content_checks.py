"""The scripts with which a restore test reads a database through its own client. Pure.

Each runs after the database's `connect`, fails with the server's error, and says with `warn`
what it has read.
"""

from collections.abc import Mapping

from shoal.model.volumes.snapshot_content import DumpFormat

_COUNTING = r"""
tables=0 rows=0
add() { tables=$((tables + 1)) rows=$((rows + $1)); }
"""

# A row as text includes the values that are stored outside of the table.
_POSTGRES = r"""
export PGOPTIONS='-c statement_timeout=0 -c search_path=pg_catalog'
databases=$(sql -c 'SELECT oid FROM pg_database WHERE datallowconn')
for database in $databases; do
    name=$(sql -c "SELECT datname FROM pg_database WHERE oid = $database")
    counts=$(PGDATABASE=$name psql --no-psqlrc --no-password -qAt -v ON_ERROR_STOP=1 <<'END'
SELECT format('SELECT count(ROW(t.*)::text) FROM ONLY %I.%I t', nspname, relname)
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence <> 't'
AND nspname NOT IN ('pg_catalog', 'information_schema') \gexec
END
    )
    for count in $counts; do add "$count"; done
done
warn "tables: $tables, rows: $rows"
"""

# CHECK TABLE reports damage as a row of its result.
_MYSQL = r"""
statements=$(sql <<'END'
SELECT CONCAT('CHECK TABLE ', name, '; SELECT ''rows'', COUNT(*) FROM ', name, ';') FROM (
    SELECT CONCAT('`', REPLACE(table_schema, '`', '``'), '`.`',
        REPLACE(table_name, '`', '``'), '`') AS name
    FROM information_schema.tables WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')
    AND table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
    AND COALESCE(engine, '') NOT IN ('FEDERATED', 'CONNECT', 'SPIDER', 'S3')
) AS own
END
)
results=$(printf '%s\n' "$statements" | sql)
while IFS=$(printf '\t') read -r table value kind text; do
    case $table:$kind in
    rows:) add "$value" ;;
    *:[Ee]rror) fail "$table: $text" ;;
    esac
done <<END
$results
END
warn "tables: $tables, rows: $rows"
"""

_MONGODB = r"""
said=$(tool mongodump --archive 2>&1 >/dev/null </dev/null) || fail "$said"
for count in $(printf '%s\n' "$said" | sed -n 's/.*done dumping .*(\([0-9]*\) doc.*/\1/p'); do
    add "$count"
done
warn "collections: $tables, documents: $rows"
"""

# The server has read every value before it answers.
_REDIS = r"""
said=$(ask INFO keyspace)
case $said in *Keyspace*) ;; *) fail "$said" ;; esac
for count in $(printf '%s\n' "$said" | sed -n 's/^db[0-9]*:keys=\([0-9]*\).*/\1/p'); do
    add "$count"
done
warn "keys: $rows"
"""

CHECKS: Mapping[DumpFormat, str] = {
    DumpFormat.POSTGRES: _COUNTING + _POSTGRES,
    DumpFormat.MYSQL: _COUNTING + _MYSQL,
    DumpFormat.MONGODB: _COUNTING + _MONGODB,
    DumpFormat.REDIS: _COUNTING + _REDIS,
}
