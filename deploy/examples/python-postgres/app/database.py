from contextlib import closing

import psycopg2


def sql(statement, *values):
    # The variables PGHOST, PGUSER and PGPASSWORD say where to connect.
    with closing(psycopg2.connect(connect_timeout=5)) as db, db, db.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchall() if cursor.description else []
