# Three MariaDB servers with Galera. Each accepts writes while it reaches one of the others.
#
#   shoal env set PASSWORD
#   shoal deploy
#   shoal exec db1 mariadb -uapp -p -e "SHOW STATUS LIKE 'wsrep_cluster_size'"

x-member: &member
  image: mariadb:10.11
  restart: unless-stopped
  entrypoint: [bash, /start.sh]
  command:
    - mariadbd
    - --wsrep-on=ON
    - --wsrep-provider=/usr/lib/galera/libgalera_smm.so
    - --wsrep-provider-options=pc.wait_prim_timeout=PT10M
    - --wsrep-cluster-address=gcomm://db1,db2,db3
    - --binlog-format=ROW
    - --max-connections=100
  environment:
    MARIADB_RANDOM_ROOT_PASSWORD: "1"
    MARIADB_DATABASE: app
    MARIADB_USER: app
    MARIADB_PASSWORD: ${PASSWORD:?}
  stop_grace_period: 1m
  healthcheck:
    # Fails on a member that has no quorum.
    test: >-
      MYSQL_PWD="$$MARIADB_PASSWORD" mariadb -h127.0.0.1 -uapp -Ne "SHOW STATUS LIKE 'wsrep_ready'"
      | grep -w ON
    interval: 5s
    timeout: 10s
    start_period: 10m  # long enough to copy all data from another member

services:
  db1:
    <<: *member
    hostname: db1
    volumes: [./start.sh:/start.sh:ro, db1:/var/lib/mysql]

  db2:
    <<: *member
    hostname: db2
    volumes: [./start.sh:/start.sh:ro, db2:/var/lib/mysql]

  db3:
    <<: *member
    hostname: db3
    volumes: [./start.sh:/start.sh:ro, db3:/var/lib/mysql]

volumes:
  db1:
  db2:
  db3:
