"""The scripts of the MySQL and MariaDB images in `database_images`.

They keep the habits of the real images that can break a backup or a restore.
"""

# The variables have two spellings in MariaDB, and one in MySQL. The app's account needs a
# password, and an empty one for root needs consent.
_OFFICIAL = r"""
case $1 in -*) set -- $server "$@" ;; mysqld | mariadbd) ;; *) exec "$@" ;; esac
data=/var/lib/mysql
OWN="/run/mysqld $data" own_and_drop_root "$@"
given() { for prefix in $prefixes; do setting ${prefix}_$1 | grep . && break; done || true; }
random() { head -c 12 /dev/urandom | md5sum | cut -c-20; }
start_offline() {
    "$@" --skip-networking &
    until $client -uroot -e 'SELECT 1' >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
}
stop_offline() { kill $!; wait; }
choose_root_password() {
    root=$(given ROOT_PASSWORD)
    [ -z "$(given RANDOM_ROOT_PASSWORD)" ] || root=$(random)
    [ "$root$MYSQL_ALLOW_EMPTY_PASSWORD$MARIADB_ALLOW_EMPTY_ROOT_PASSWORD" ] ||
        { echo "root has no password"; exit 1; }
}
set_up() {
    database=$(given DATABASE) user=$(given USER) password=$(given PASSWORD)
    {
        echo "CREATE USER root IDENTIFIED BY '$root';
            GRANT ALL ON *.* TO root WITH GRANT OPTION;
            ALTER USER root@localhost IDENTIFIED BY '$root';"
        [ -z "$database" ] || echo "CREATE DATABASE $database;"
        [ -z "$user" ] || [ -z "$password" ] ||
            echo "CREATE USER $user IDENTIFIED BY '$password';
                ${database:+GRANT ALL ON $database.* TO $user;}"
    } | $client -uroot
    for file in /docker-entrypoint-initdb.d/*.sql; do
        [ ! -f "$file" ] || MYSQL_PWD=$root $client -uroot $database <"$file"
    done
}
"""

MARIADB = rf"""
server=mariadbd client=mariadb prefixes="MARIADB MYSQL"
{_OFFICIAL}
own="--datadir=$data --skip-name-resolve --innodb-log-file-size=8M"
set -- "$@" $own
series=$(echo "${{MARIADB_VERSION#*:}}" | cut -d. -f1,2)
if [ ! -d $data/mysql ]; then
    choose_root_password
    mariadb-install-db $own --auth-root-authentication-method=normal --skip-test-db >/dev/null
    start_offline "$@" --wsrep-on=OFF
    health=$(random)
    printf '[client]\nuser=healthcheck\npassword=%s\n' $health >$data/.my-healthcheck.cnf
    mariadb -uroot mysql -e "DELETE FROM global_priv WHERE host <> 'localhost'"
    for host in localhost 127.0.0.1 ::1; do
        mariadb -uroot -e "CREATE USER healthcheck@'$host' IDENTIFIED BY '$health'"
    done
    set_up
    stop_offline
elif [ "${{MARIADB_AUTO_UPGRADE:-0}}" != 0 ] && ! grep -q "^$series\." $data/*_upgrade_info
then
    start_offline "$@" --wsrep-on=OFF --skip-grant-tables
    mariadb-upgrade --upgrade-system-tables
    stop_offline
fi
exec "$@"
"""

MYSQL = rf"""
server=mysqld client=mysql prefixes=MYSQL
{_OFFICIAL}
set -- "$@" --datadir=$data --innodb-redo-log-capacity=8M --performance-schema=OFF \
    --mysqlx=OFF --secure-file-priv=NULL
if [ ! -d $data/mysql ]; then
    choose_root_password
    "$@" --initialize-insecure
    start_offline "$@"
    set_up
    stop_offline
fi
ln -sf /tmp/mysql.sock $data/mysql.sock
exec "$@"
"""

LINUXSERVER = r"""
mkdir -p $DATADIR /config/log/mysql /run/mysqld
[ -e /config/custom.cnf ] || printf '%s\n' '[mysqld]' transaction_isolation=READ-COMMITTED \
    log_bin=/config/log/mysql/mariadb-bin log_error=/config/log/mysql/error.log \
    >/config/custom.cnf
chown -R nobody /config /run/mysqld
own="--user=nobody --datadir=$DATADIR --innodb-log-file-size=8M"
if [ ! -d $DATADIR/mysql ]; then
    mariadb-install-db $own --auth-root-authentication-method=normal --skip-test-db \
        --skip-name-resolve >/dev/null
    echo "GRANT ALL ON *.* TO root IDENTIFIED BY '$MYSQL_ROOT_PASSWORD' WITH GRANT OPTION;
        CREATE DATABASE $MYSQL_DATABASE;
        GRANT ALL ON $MYSQL_DATABASE.* TO $MYSQL_USER IDENTIFIED BY '$MYSQL_PASSWORD';
        USE $MYSQL_DATABASE;" >/tmp/first.sql
    for file in /config/initdb.d/*.sql; do [ ! -f $file ] || cat $file; done >>/tmp/first.sql
    mariadbd $own --skip-networking --init-file=/tmp/first.sql &
    until mariadb -uroot -e 'SELECT 1' >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
    sleep 2
    mariadb-admin -uroot shutdown
    wait
fi
trap exit TERM
while sleep 1; do
    /usr/sbin/mariadbd --defaults-extra-file=/config/custom.cnf $own &
    wait
done
"""
"""Root has no password on the socket. Settings, logs and init scripts are in the volume.

A supervisor starts the server by its path, and does not wait for it to shut down.
"""

ARIA = r"""
data=/var/lib/mysql
root=$(cat "$MYSQL_ROOT_PASSWORD__FILE")
OWN="/run/mysqld $data" own_and_drop_root "$@"
own="--datadir=$data --skip-name-resolve --skip-innodb --default-storage-engine=Aria"
if [ ! -d $data/mysql ]; then
    mariadb-install-db $own --skip-test-db >/dev/null
    echo "FLUSH PRIVILEGES;
        ALTER USER root@localhost IDENTIFIED BY '$root';
        CREATE DATABASE $MYSQL_DATABASE;
        GRANT ALL ON $MYSQL_DATABASE.* TO $MYSQL_USER IDENTIFIED BY '$MYSQL_PASSWORD';" |
        /usr/sbin/mysqld $own --bootstrap
fi
exec /usr/sbin/mysqld $own
"""
"""The server has no InnoDB, and a secret's variable ends in `__FILE`."""

MARIADB_HEALTH_CHECK = """#!/bin/sh -e
busybox nc 127.0.0.1 3306 </dev/null >/dev/null
exec mariadb --defaults-extra-file=/var/lib/mysql/.my-healthcheck.cnf -e 'SELECT 1'
"""
GALERA_HEALTH_CHECK = """#!/bin/sh
exec mariadb-admin --host=127.0.0.1 ping
"""
"""Needs no account: a state transfer replaces a member's accounts with those of the donor."""
