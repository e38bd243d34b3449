"""Adds to a dump what `pg_dumpall` omits about extensions, and uses that in a load. Pure.

A dump creates each extension in the image's default version, but the rows that TimescaleDB
keeps about itself fit only the version that wrote them. A dump also grants rights on functions
that an event trigger has added to an extension, as in Supabase, but does not create them.

So a dump begins with one line of JSON for each extension of each database. To `psql`, these
lines are comments.
"""

# A function counts as added if it lies outside of the extension's schemas.
DESCRIBE = r"""
describe_extensions() {
    in_each_database <<'END'
SET search_path = pg_catalog;
SET client_encoding = UTF8;
SELECT '-- Extension: ' || jsonb_build_object('database', current_database(), 'name', extname,
    'version', extversion, 'has_rows', extconfig IS NOT NULL, 'functions', (
    SELECT jsonb_object_agg(p.oid::regprocedure::text, concat_ws(';', pg_get_functiondef(p.oid),
        format('ALTER FUNCTION %s OWNER TO %s', p.oid::regprocedure, proowner::regrole),
        format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', p.oid::regprocedure),
        (SELECT string_agg(format('GRANT ALL ON FUNCTION %s TO %s', p.oid::regprocedure,
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')), ';')
        FROM aclexplode(coalesce(proacl, acldefault('f', proowner)))),
        format('ALTER EXTENSION %I ADD FUNCTION %s', extname, p.oid::regprocedure)))
    FROM pg_depend JOIN pg_proc p ON classid = 'pg_proc'::regclass AND objid = p.oid
    WHERE deptype = 'e' AND refobjid = e.oid
    AND prolang IN (SELECT oid FROM pg_language WHERE lanname IN ('sql', 'plpgsql'))
    AND pronamespace NOT IN (extnamespace, 'pg_catalog'::regnamespace)
    AND pronamespace NOT IN (SELECT objid FROM pg_depend
        WHERE classid = 'pg_namespace'::regclass AND deptype = 'e')))::text
FROM pg_extension e WHERE extname <> 'plpgsql';
END
}
"""

# Replaces a statement that creates an extension, which it finds in `shoal.statement`.
# An image may have the script of a version that its library no longer supports.
_CREATE = r"""
DO $$ DECLARE
    creation text := current_setting('shoal.statement');
    saved jsonb;
    added record;
BEGIN
    SELECT e INTO saved FROM jsonb_array_elements(
        convert_from(decode(current_setting('shoal.extensions'), 'hex'), 'UTF8')::jsonb) e
    WHERE e ->> 'database' = current_database()
    AND strpos(creation, format('CREATE EXTENSION IF NOT EXISTS %I ', e ->> 'name')) = 1;
    IF saved ? 'version' THEN BEGIN
        EXECUTE format('%s VERSION %L', creation, saved ->> 'version');
    EXCEPTION WHEN OTHERS THEN
        RAISE WARNING E'\nshoal-warning: extension % in database % has the default version of '
            'the image, which cannot create version %', saved ->> 'name', current_database(),
            saved ->> 'version';
    END; END IF;
    EXECUTE creation;
    FOR added IN SELECT * FROM jsonb_each_text(saved -> 'functions') LOOP BEGIN
        CONTINUE WHEN to_regprocedure(added.key) IS NOT NULL;
        EXECUTE added.value;
        RAISE WARNING E'\nshoal-warning: function % was added to extension % again. If an '
            'event trigger also granted rights when the extension was created, grant them '
            'again: a dump lacks them', added.key, saved ->> 'name';
    EXCEPTION WHEN OTHERS THEN
        RAISE WARNING E'\nshoal-warning: function % of extension % was not restored: %',
            added.key, saved ->> 'name', SQLERRM;
    END; END LOOP;
END $$;
"""

# Reads the comments, and the dump's next line into $first_line. An upgrade keeps only the
# versions of extensions that have rows in the dump. Most dumps need no filter.
RECREATE = rf"""
described=
while IFS= read -r first_line; do
    case $first_line in '-- Extension: '*) ;; *) break ;; esac
    described="$described${{described:+,}}${{first_line#*: }}"
done
extensions=
[ -z "$described" ] ||
    extensions=$(PGCLIENTENCODING=UTF8 sql -v upgrade="${{SHOAL_UPGRADE:-}}" <<END
SET standard_conforming_strings = on;
SELECT encode(convert_to(jsonb_agg(needed)::text, 'UTF8'), 'hex') FROM (
    SELECT jsonb_strip_nulls(CASE WHEN e ->> 'version' <> default_version
        AND (:'upgrade' = '' OR e ->> 'has_rows' = 'true') THEN e ELSE e - 'version' END) needed
    FROM jsonb_array_elements('[$(printf %s "$described" | sed "s/'/''/g")]') e
    JOIN pg_available_extensions ON name = e ->> 'name'
) AS saved WHERE needed ?| ARRAY['version', 'functions'];
END
)
extension_creation() {{
    cat <<'END'
{_CREATE}
END
}}
with_extensions() {{
    [ -n "$extensions" ] || {{ filter cat; return; }}
    printf '\\set extensions %s\n' "$extensions"
    before="SET shoal.extensions = :'extensions'; SET shoal.statement ="
    creation='^\(CREATE EXTENSION .*\);$'
    filter_statements "/^-- Name: .*; Type: EXTENSION; /,/$creation/\
s/$creation/$before \$shoal\$\1\$shoal\$; :create_extension/"
}}
"""  # noqa: S608 - only a constant is inserted
