"""Rows in MariaDB, and uploads in a volume that PHP writes and nginx serves."""

import re
from functools import partial
from pathlib import Path

from tests.e2e.examples.clients import http
from tests.e2e.examples.example import MARKS, example_on_sandbox
from tests.e2e.examples.official_image import OfficialImage
from tests.e2e.examples.scenario import Scenario
from tests.e2e.images.database_images import import_mariadb
from tests.e2e.images.debian_image import debian_archive

pytestmark = MARKS

NGINX = OfficialImage(
    name="nginx:1.28",
    root=partial(debian_archive, "nginx,curl,busybox-static"),
    changes=("EXPOSE 80", "STOPSIGNAL SIGQUIT", 'CMD ["nginx", "-g", "daemon off;"]'),
    users={"nginx": 101},
    directories={"/var/lib/nginx": 0},
    files={
        "/etc/nginx/nginx.conf": """
            user nginx;
            error_log /var/log/nginx/error.log notice;
            events {}
            http {
                include /etc/nginx/mime.types;
                access_log /var/log/nginx/access.log;
                include /etc/nginx/conf.d/*.conf;
            }
        """,
        "/etc/nginx/conf.d/default.conf": "server { listen 80; }",
    },
    links={
        "/var/log/nginx/access.log": "/dev/stdout",
        "/var/log/nginx/error.log": "/dev/stderr",
    },
)
PHP = OfficialImage(
    name="php:8.2-fpm",
    root=partial(debian_archive, "php8.2-fpm,php8.2-mysql,php8.2-cli,busybox-static"),
    changes=("WORKDIR /var/www/html", "EXPOSE 9000", "STOPSIGNAL SIGQUIT", 'CMD ["php-fpm"]'),
    users={"www-data": 33},
    directories={"/var/www/html": 33},
    files={
        "/usr/local/bin/docker-php-ext-install": """
            #!/bin/sh
            echo "extension=$1" >"/etc/php/8.2/fpm/conf.d/docker-php-ext-$1.ini"
        """,
        "/etc/php/8.2/fpm/conf.d/built-in.ini": "extension=pdo\nextension=mysqlnd\n",
        "/etc/php/8.2/fpm/php-fpm.conf": """
            [global]
            daemonize = no
            error_log = /proc/self/fd/2
            [www]
            user = www-data
            listen = 9000
            pm = static
            pm.max_children = 2
            access.log = /proc/self/fd/2
            catch_workers_output = yes
            clear_env = no
        """,
    },
    links={"/usr/local/sbin/php-fpm": "/usr/sbin/php-fpm8.2"},
)
_FORM = (
    '--part\r\nContent-Disposition: form-data; name="name"\r\n\r\n{0}\r\n'
    '--part\r\nContent-Disposition: form-data; name="file"; filename="a"\r\n\r\nby {0}\r\n'
    "--part--\r\n"
)


class Guestbook(Scenario):
    service = "php"

    def url(self, node: str, path: str = "/") -> str:
        return f"http://{self.example.address(node)}:8080{path}"

    def write(self, node: str, value: str) -> None:
        form = _FORM.format(value).encode()
        assert value in http(self.url(node), form, "multipart/form-data; boundary=part")

    def read(self, node: str) -> set[str]:
        entries = re.findall(r'<a href="(.*?)">(.*?)</a>', http(self.url(node)))
        return {name for path, name in entries if http(self.url(node, path)) == f"by {name}"}

    def update(self) -> None:
        database = self.example.cluster.containers_of("php-mariadb_db")
        self.example.edit("public/index.php", "<h1>Guestbook", "<h1>Visitors")
        self.example.edit("public/style.css", "sans-serif", "monospace")
        self.example.shoal("deploy")
        assert "<h1>Visitors" in http(self.url("m1"))
        assert "monospace" in http(self.url("m1", "/style.css"))
        assert self.example.cluster.containers_of("php-mariadb_db") == database


def test_guestbook_keeps_rows_and_uploads(tmp_path: Path) -> None:
    with example_on_sandbox("php-mariadb", [NGINX, PHP, import_mariadb], tmp_path) as example:
        example.shoal("env", "set", "DB_PASSWORD=a password")
        Guestbook(example).run()
