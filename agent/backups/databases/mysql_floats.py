"""Makes the FLOAT values of a MySQL dump exact. Pure.

The server prints a FLOAT with six digits, and `mysqldump` cannot ask for more. A second session
therefore appends an UPDATE for each row that this rounding changes. Its snapshot begins just
after that of the dump, and an UPDATE sets only a value that is still the rounded one. Triggers
come last, so that the UPDATEs fire none.

Sessions cannot share a snapshot, and a lock could stall the app. So a third session, whose
snapshot begins just before the dump's, selects the same UPDATEs. If the second lacks one of
them, that row has changed in between, and the dump is doubtful.

A row that gets its first rounded value in those milliseconds is not compared.
"""

# `float_queries` prints a query for each table with a FLOAT. It selects the UPDATEs, or, where
# there can be none, the table's name with `LIMIT 1`.
_QUERIES = r"""
float_queries() {
    as_float='CAST(CONCAT(@) AS FLOAT)'
    sql -e 'SELECT CAST(1 AS FLOAT)' >/dev/null 2>&1 </dev/null || as_float='CONCAT(@) + 0e0'
    sql <<END
SET sql_mode = '', group_concat_max_len = 1048576;
SELECT IF(
    MAX(is_key) AND NOT MAX(is_key AND data_type = 'float') AND NOT MAX(is_versioned),
    CONCAT('SELECT CONCAT(', QUOTE(CONCAT('UPDATE ', name, ' SET ')), ', CONCAT_WS('', '', ',
        GROUP_CONCAT(CASE
            WHEN is_float THEN CONCAT('CONCAT(',
                QUOTE(CONCAT(field, ' = IF(CONCAT(', field, ') + 0e0 = ')), ', ', field,
                ', '', '', ', field, ' + 0e0, ', QUOTE(CONCAT(', ', field, ')')), ')')
            WHEN is_stamp THEN QUOTE(CONCAT(field, ' = ', field))
        END),
        '), '' WHERE '', CONCAT_WS('' AND '', ',
        GROUP_CONCAT(IF(is_key,
            CONCAT('CONCAT(', QUOTE(CONCAT(field, ' = ')), ', ',
                REPLACE(form, '@', field), ')'),
            NULL)),
        '), '';'') FROM ', name, ' USE INDEX () WHERE ',
        GROUP_CONCAT(is_rounded SEPARATOR ' OR '), ';'),
    CONCAT('SELECT ', QUOTE(name), ' FROM ', name,
        IF(MAX(is_versioned), ' FOR SYSTEM_TIME ALL', ''),
        ' WHERE ', GROUP_CONCAT(is_rounded SEPARATOR ' OR '), ' LIMIT 1;'))
FROM (
    SELECT c.*, IF(is_float, REPLACE('$as_float <> @', '@', field), NULL) AS is_rounded
    FROM (
        SELECT $full_name AS name, $(quoted column_name) AS field, data_type,
            column_key = 'PRI' AS is_key, extra LIKE '%on update%' AS is_stamp,
            data_type = 'float' AND numeric_scale IS NULL
                AND extra NOT REGEXP 'VIRTUAL|STORED|PERSISTENT' AS is_float,
            CASE
                WHEN data_type REGEXP 'int\$|decimal|double|bit' THEN '@ + 0'
                WHEN data_type REGEXP 'binary|blob' THEN 'CONCAT(''x'', QUOTE(HEX(@)))'
                ELSE 'QUOTE(CONVERT(@ USING utf8mb4))'
            END AS form
        FROM information_schema.columns WHERE table_schema NOT IN $system
    ) c
) c JOIN (
    SELECT DISTINCT CAST($full_name AS BINARY) AS id,
        table_type = 'SYSTEM VERSIONED' AS is_versioned
    FROM information_schema.tables
    WHERE table_schema NOT IN $system AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')
) t ON id = CAST(name AS BINARY)
GROUP BY id, name HAVING MAX(is_float) ORDER BY id;
END
}
"""

# The dump has begun its transaction when it names the first database. A command in a pipeline
# reports its failure by ending the script. Without an index, both sessions read in one order.
_DUMP = r"""
session="SET NAMES utf8mb4; SET sql_mode = '', time_zone = '+00:00', foreign_key_checks = 0;"
begin="$session SET wait_timeout = 2000000, net_write_timeout = 86400
    /*!50708 , max_execution_time = 0 */ /*M!100101 , max_statement_time = 0 */;
    SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ;
    START TRANSACTION WITH CONSISTENT SNAPSHOT;"
ask_for_updates() { printf '%s\n' "$queries" | sed '/ LIMIT 1;$/d'; }
dump_then_ask() {
    { "$dumper" $programs --skip-triggers "$@" || kill $$; } | {
        while IFS= read -r line; do
            printf '%s\n' "$line" >&5
            case $line in "-- Current Database: "*) break ;; esac
        done
        echo "$begin"
        pass_on >&5
    }
    printf '%s\n' "$session BEGIN;" >&5
    ask_for_updates
}

# Passes on the later UPDATEs. The earlier ones are on descriptor 6.
compare_updates() {
    if ! command -v awk >/dev/null; then
        pass_on
        pass_on <&6 >/dev/null
        warn "the image has no awk, so a FLOAT that changes as the dump begins may be rounded"
        return
    fi
    message=$(doubt "a FLOAT of %s changed just as the dump began, and may be rounded to six" \
        "digits: back it up again, or change the column to DOUBLE" 2>&1)
    LC_ALL=C awk -v message="$message" '
        function advance() {
            is_due = (getline due <"/dev/fd/6") > 0
            if (due ~ /^UPDATE /) { table = substr(due, 8); sub(/ SET .*/, "", table) }
        }
        NR == 1 { advance() }
        { print }
        is_due && $0 == due { advance() }
        END {
            if (!NR) advance()
            if (is_due) printf(message "\n", table) | "cat >&2"
            while (is_due) advance()
        }'
}

dump_exactly() {
    queries=$(float_queries)
    [ -n "$queries" ] || { "$dumper" $programs --triggers "$@"; return; }
    exec 5>&1
    { echo "$begin SELECT 'begun';"; ask_for_updates; } |
        { sql --quick --unbuffered || kill $$; } | {
        read -r _
        exec 6<&0 </dev/null
        dump_then_ask "$@" | { sql --quick || kill $$; } | compare_updates
    }
    echo 'COMMIT;'
    "$dumper" --no-data --no-create-info --no-create-db --triggers "$@"
    rounded=$(printf '%s\n' "$queries" | sed -n '/ LIMIT 1;$/p' | sql)
    [ -z "$rounded" ] || doubt "the dump rounds the FLOAT values of $(listed "$rounded") to" \
        "six digits: change those columns to DOUBLE. A FLOAT is exact only in a table that" \
        "has a primary key of other types, and no system versioning"
}
"""

EXACT_FLOATS = _QUERIES + _DUMP
"""Defines `dump_exactly OPTIONS...`, which runs `$dumper`.

`$programs` has its options for routines and events.
"""
