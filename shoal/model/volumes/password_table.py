"""The passwords that databases read only at their first start, and how to change each. Pure."""

from typing import NamedTuple


class InitialPassword(NamedTuple):
    """One account of a database image. Each variable also has forms that name a file.

    Attributes:
        variables: the names of the password; the first that is set counts.
        directories: the database has its files at or below one of them.
        client: the command that runs in the database's container. `{user}` is the account.
        action: what the user does in that client.
        user_variables: the names of the account; without them it is `user`.
        setting: finds another directory in the command, or in a line of the environment.
        common_directories: other programs use these too, so they count only for `image`.
        image: a word in the names of the database's images.
    """

    product: str
    variables: tuple[str, ...]
    directories: tuple[str, ...]
    client: str
    action: str
    user_variables: tuple[str, ...] = ()
    user: str = "USER"
    setting: str = ""
    common_directories: tuple[str, ...] = ()
    image: str = ""


_ENTER = "enter the new password"
_OF_MYSQL = ("/var/lib/mysql", "/bitnami/mysql", "/bitnami/mariadb")
_MYSQL_ROOT = InitialPassword(
    "MySQL",
    ("MYSQL_ROOT_PASSWORD",),
    _OF_MYSQL,
    "mysql -u {user} -p",
    "enter the old password, then `ALTER USER IF EXISTS root@'%' IDENTIFIED BY 'NEW',"
    " root@localhost IDENTIFIED BY 'NEW';`",
    user="root",
    setting=r"--datadir[= ](/\S+)",
    common_directories=("/bitnami",),
    image="mysql",
)
_MYSQL_USER = _MYSQL_ROOT._replace(
    variables=("MYSQL_PASSWORD",),
    action="enter the old password, then `SET PASSWORD = 'NEW';`",
    user_variables=("MYSQL_USER",),
    user="USER",
)
_MARIADB_ROOT = _MYSQL_ROOT._replace(
    product="MariaDB",
    variables=("MARIADB_ROOT_PASSWORD", "MYSQL_ROOT_PASSWORD"),
    client="mariadb -u {user} -p",
    common_directories=("/bitnami", "/config"),
    image="mariadb",
)
_MARIADB_USER = _MARIADB_ROOT._replace(
    variables=("MARIADB_PASSWORD", "MYSQL_PASSWORD"),
    action="enter the old password, then `SET PASSWORD = PASSWORD('NEW');`",
    user_variables=("MARIADB_USER", "MYSQL_USER"),
    user="USER",
)

OF_MYSQL = (_MYSQL_ROOT, _MYSQL_USER)
OF_MARIADB = (_MARIADB_ROOT, _MARIADB_USER)
"""MariaDB reads MySQL's variables too, and has its directory."""

OF_OTHERS = (
    InitialPassword(
        "PostgreSQL",
        ("POSTGRES_PASSWORD", "POSTGRESQL_PASSWORD"),
        ("/var/lib/postgresql", "/bitnami/postgresql", "/home/postgres/pgdata"),
        'psql -U {user} -d postgres -c "\\password"',
        _ENTER,
        ("POSTGRES_USER", "POSTGRESQL_USERNAME"),
        "postgres",
        setting=r"(?m)^PGDATA=(/.*)",
        common_directories=("/bitnami",),
        image="postgres",
    ),
    InitialPassword(
        "MongoDB",
        ("MONGO_INITDB_ROOT_PASSWORD", "MONGODB_INITDB_ROOT_PASSWORD", "MONGODB_ROOT_PASSWORD"),
        ("/data/db", "/bitnami/mongodb"),
        "mongosh admin -u {user}",
        'enter the old password, then `db.changeUserPassword("USER", passwordPrompt())` with'
        " that user's name; without a user so far, leave out -u and use `db.createUser`."
        " Before MongoDB 5, the client is `mongo`",
        ("MONGO_INITDB_ROOT_USERNAME", "MONGODB_INITDB_ROOT_USERNAME", "MONGODB_ROOT_USER"),
        "root",
        setting=r"--dbpath[= ](/\S+)",
        common_directories=("/bitnami",),
        image="mongo",
    ),
    InitialPassword(
        "SQL Server",
        ("MSSQL_SA_PASSWORD", "SA_PASSWORD"),
        ("/var/opt/mssql",),
        "/opt/mssql-tools18/bin/sqlcmd -C -U {user}",
        "enter the old password, then `ALTER LOGIN sa WITH PASSWORD = 'NEW'` and `GO`",
        user="sa",
    ),
    InitialPassword(
        "RabbitMQ",
        ("RABBITMQ_DEFAULT_PASS",),
        ("/var/lib/rabbitmq",),
        "rabbitmqctl change_password {user}",
        _ENTER,
        ("RABBITMQ_DEFAULT_USER",),
        "guest",
    ),
    InitialPassword(
        "InfluxDB",
        ("DOCKER_INFLUXDB_INIT_PASSWORD",),
        ("/var/lib/influxdb2",),
        "influx user password --name {user}",
        _ENTER,
        ("DOCKER_INFLUXDB_INIT_USERNAME",),
    ),
    InitialPassword(
        "Neo4j",
        ("NEO4J_AUTH",),
        (),
        "cypher-shell -d system -u {user}",
        "enter the old password, then `ALTER CURRENT USER SET PASSWORD FROM 'OLD' TO 'NEW';`",
        user="neo4j",
        common_directories=("/data",),
        image="neo4j",
    ),
)
