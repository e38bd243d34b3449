"""Images for the examples of clustered software, and one with clients for them."""

from functools import partial
from pathlib import Path

from tests.e2e.examples.official_image import PATH, OfficialImage
from tests.e2e.images.conda_image import conda_archive
from tests.e2e.images.debian_image import debian_archive

ETCD = OfficialImage(
    name="quay.io/coreos/etcd:v3.4.23",
    root=partial(debian_archive, "etcd-server,etcd-client,busybox-static"),
    changes=("EXPOSE 2379 2380", 'CMD ["/usr/local/bin/etcd"]'),
    directories={"/var/etcd": 0, "/var/lib/etcd": 0},
    links={f"/usr/local/bin/{name}": f"/usr/bin/{name}" for name in ("etcd", "etcdctl")},
)

REDIS = OfficialImage(
    name="redis:7",
    root=partial(debian_archive, "redis-server,busybox-static"),
    changes=(
        *("ENV REDIS_VERSION=7", "VOLUME /data", "WORKDIR /data", "EXPOSE 6379"),
        *('ENTRYPOINT ["docker-entrypoint.sh"]', 'CMD ["redis-server"]'),
    ),
    users={"redis": 999},
    directories={"/data": 999},
    files={
        "/usr/local/bin/docker-entrypoint.sh": """
            #!/bin/sh -e
            [ "$1 $(id -u)" = "redis-server 0" ] || exec "$@"
            chown -R redis .
            exec start-stop-daemon -S -c redis -n none -a "$0" -- "$@"
        """,
        # The official build has protected mode off by default, as every Sentinel has.
        "/usr/local/bin/redis-server": """
            #!/bin/sh
            case "$*" in *--sentinel*) exec /usr/bin/redis-server "$@" ;; esac
            exec /usr/bin/redis-server "$@" --protected-mode no
        """,
    },
)

RABBITMQ = OfficialImage(
    name="rabbitmq:4.2",
    root=partial(conda_archive, "rabbitmq"),
    changes=(
        f"ENV PATH=/opt/conda/lib/rabbitmq/sbin:/opt/conda/bin:{PATH}",
        "ENV HOME=/var/lib/rabbitmq LANG=C.UTF-8 RUNNING_UNDER_SYSTEMD=true",
        *("VOLUME /var/lib/rabbitmq", "EXPOSE 4369 5671 5672 15691 15692 25672"),
        *('ENTRYPOINT ["docker-entrypoint.sh"]', 'CMD ["rabbitmq-server"]'),
    ),
    users={"rabbitmq": 999},
    directories=dict.fromkeys(("/var/lib/rabbitmq", "/var/log/rabbitmq", "/etc/rabbitmq"), 999),
    files={
        "/usr/local/bin/docker-entrypoint.sh": """
            #!/bin/sh -e
            [ "$1 $(id -u)" = "rabbitmq-server 0" ] || exec "$@"
            chown -R rabbitmq /var/lib/rabbitmq
            exec start-stop-daemon -S -c rabbitmq -n none -a /usr/bin/env -- HOME="$HOME" "$@"
        """,
        # conda-forge's build would keep its settings and data below /opt/conda.
        "/opt/conda/etc/rabbitmq/rabbitmq-env.conf": "SYS_PREFIX=\n",
        "/etc/rabbitmq/conf.d/10-defaults.conf": "log.console = true\n",
    },
)

CLIENTS = OfficialImage(
    name="clients:1",
    root=partial(debian_archive, "python3-redis,python3-pika,python3-pymysql,busybox-static"),
    changes=("STOPSIGNAL SIGKILL", 'CMD ["sleep", "inf"]'),
    files={
        "/usr/local/bin/client": Path(__file__).with_name("clustered_client.py").read_text()
    },
)
