"""Lists what a PostgreSQL server holds, and compares two such lists. Pure.

The scripts run after the database's `connect`.
"""

from collections.abc import Iterator, Mapping

import msgspec

from shoal.common.error_text import printable
from shoal.model.errors import FailedPrecondition

_SHOWN = 5
_PASSWORD = "the password of role"  # noqa: S105 - the name of a fact
_OWNER = "the owner of schema public in"
_RIGHTS = "the rights of all roles on schema public in"
_ADVICE = {
    "the encoding and locale of database": "set the old ones in POSTGRES_INITDB_ARGS",
    "POSTGRES_USER": "change it in a later deploy",
    **dict.fromkeys(("table", "sequence"), "pause any job in the server that writes to it"),
}

_SESSIONS = r"""
export PGOPTIONS='-c statement_timeout=0 -c default_transaction_read_only=off -c role=none'
PGOPTIONS="$PGOPTIONS -c search_path=pg_catalog -c synchronous_commit=local"
export PGCLIENTENCODING=UTF8
"""

# $SHOAL_SYSTEM is the identifier in the volume's files. A server that has created a database
# elsewhere would give an empty dump, which loads and compares without an error.
CHECK_SERVER = r"""
system=$(sql -c 'SELECT system_identifier FROM pg_control_system()')
[ "$system" = "$SHOAL_SYSTEM" ] ||
    fail "the service does not use the database in the volume: first deploy the image and the" \
        "mount path that it was created with"
prepared=$(sql -c "SELECT string_agg(gid, ', ') FROM pg_prepared_xacts")
[ -z "$prepared" ] ||
    fail "a dump lacks prepared transactions: first run COMMIT PREPARED for $prepared"
slots=$(sql -c "SELECT string_agg(slot_name, ', ') FROM pg_replication_slots")
[ -z "$slots" ] || warn "create these replication slots again, and set up their standbys or" \
    "subscribers anew: $slots"
"""

# Each line is [kind, name, value]. An extension's own tables depend on its version, and a
# materialized view is computed again, so their rows are not counted. A membership has the
# options of all its grants; before version 16, it had only ADMIN.
_CENSUS = r"""
sql <<'END'
SELECT json_build_array('POSTGRES_USER', '', current_user);
SELECT json_build_array('role', rolname, concat_ws(' ', rolsuper, rolinherit, rolcreaterole,
    rolcreatedb, rolcanlogin, rolreplication, rolbypassrls, rolconnlimit,
    rolvaliduntil AT TIME ZONE 'UTC')) FROM pg_authid WHERE rolname !~ '^pg_';
SELECT json_build_array('the password of role', rolname, rolpassword)
FROM pg_authid WHERE rolpassword IS NOT NULL;
SELECT json_build_array('membership', format('of %s in %s', member::regrole, roleid::regrole),
    format('ADMIN %s INHERIT %s SET %s', bool_or(admin_option)::text,
        bool_or(coalesce((to_json(m) ->> 'inherit_option')::bool, rolinherit))::text,
        bool_or(coalesce((to_json(m) ->> 'set_option')::bool, true))::text))
FROM pg_auth_members m JOIN pg_authid r ON r.oid = member
WHERE rolname !~ '^pg_' GROUP BY member, roleid;
SELECT json_build_array('the encoding and locale of database', datname,
    concat_ws(' ', pg_encoding_to_char(encoding), datcollate, datctype))
FROM pg_database WHERE datname <> 'template0';
END
in_each_database <<'END'
SELECT json_build_array('extension', format('%I in %I', extname, current_database()), '')
FROM pg_extension;
SELECT json_build_array('large objects of', current_database(), count(*)::text)
FROM pg_largeobject_metadata;
SELECT format(CASE relkind
    WHEN 'r' THEN $$SELECT json_build_array('table', %L, count(*) || ' rows') FROM ONLY %s$$
    WHEN 'S' THEN $$SELECT json_build_array('sequence', %L, last_value::text) FROM %s$$
    ELSE $$SELECT json_build_array('view', %L, '')$$ END,
    format('%I.%I.%I', current_database(), nspname, relname), c.oid::regclass)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'S', 'v', 'm') AND nspname !~ '^pg_' AND nspname <> 'information_schema'
AND NOT EXISTS (SELECT FROM pg_depend
    WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') \gexec
SELECT json_build_array('the owner of schema public in', current_database(),
    pg_get_userbyid(nspowner)) FROM pg_namespace WHERE nspname = 'public';
SELECT json_build_array('the rights of all roles on schema public in', current_database(),
    (SELECT coalesce(string_agg(privilege, ', '), 'none')
    FROM unnest(ARRAY['CREATE', 'USAGE']) privilege
    WHERE has_schema_privilege('public', n.oid, privilege)))
FROM pg_namespace n WHERE nspname = 'public';
END
"""

CENSUS = _SESSIONS + _CENSUS

# PostgreSQL 15 changed the default owner and rights of `public`, and an earlier dump has
# neither the owner nor the old defaults. As a replica, the session fires no event trigger.
_PUBLIC_SCHEMAS = r"""
in_each_database -v schemas="$SHOAL_SCHEMAS" <<'END'
SET session_replication_role = replica;
SELECT format('ALTER SCHEMA public OWNER TO %I', old ->> 0),
    'REVOKE ALL ON SCHEMA public FROM PUBLIC',
    'GRANT ' || nullif(old ->> 1, 'none') || ' ON SCHEMA public TO PUBLIC'
FROM jsonb_extract_path(:'schemas', current_database()::text) old WHERE old IS NOT NULL \gexec
END
"""

PUBLIC_SCHEMAS = _SESSIONS + _PUBLIC_SCHEMAS

Census = Mapping[tuple[str, str], str]
"""Values by the kind and name of what they describe."""


def parse_census(output: bytes) -> Census:
    try:
        facts = msgspec.json.Decoder(tuple[str, str, str]).decode_lines(output)
    except ValueError as error:
        raise FailedPrecondition(f"the list of tables is unreadable: {error}") from error
    return {(kind, name): value for kind, name, value in facts}


def public_schemas(census: Census) -> str:
    """Return `$SHOAL_SCHEMAS` for `PUBLIC_SCHEMAS`."""
    databases = (name for kind, name in census if kind == _OWNER)
    schemas = {name: (census[_OWNER, name], census[_RIGHTS, name]) for name in databases}
    return msgspec.json.encode(schemas).decode()


def summary(census: Census) -> str:
    kinds = [kind for kind, _ in census]
    rows = sum(int(value.split()[0]) for (kind, _), value in census.items() if kind == "table")
    return (
        f"tables: {kinds.count('table')}, rows: {rows}, roles: {kinds.count('role')},"
        f" extensions: {len({n.split()[0] for kind, n in census if kind == 'extension'})}"
    )


def check_same(old: Census, new: Census) -> None:
    """Raise unless the new server has all that the old one had. Its image may add more."""
    if found := list(_differences(old, new)):
        more = f"; and {len(found) - _SHOWN} more" if len(found) > _SHOWN else ""
        raise FailedPrecondition(
            printable(f"the upgraded data differs: {'; '.join(found[:_SHOWN])}{more}")
        )


def _differences(old: Census, new: Census) -> Iterator[str]:
    for (kind, name), before in old.items():
        subject, after = f"{kind} {name}".strip(), new.get((kind, name))
        if after is None:
            yield f"{subject} is missing"
        elif after != before and kind in (_PASSWORD, "role"):
            yield f"{subject} has changed"
        elif after != before:
            advice = f" ({_ADVICE[kind]})" if kind in _ADVICE else ""
            yield f"{subject}: {before} before, {after} now{advice}"
