"""A built Flask app with a migration, PostgreSQL, and a worker on a queue in Redis."""

import itertools
import json
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.e2e.examples.clients import http
from tests.e2e.examples.example import MARKS, PATIENCE, example_on_sandbox
from tests.e2e.examples.official_image import OfficialImage
from tests.e2e.examples.scenario import Scenario
from tests.e2e.images.database_images import import_postgres, import_redis
from tests.e2e.images.debian_image import debian_archive
from tests.polling import eventually

pytestmark = MARKS

_PACKAGES = "python3-pip,python3-flask,gunicorn,python3-psycopg2,python3-rq,busybox-static"
PYTHON = OfficialImage(
    name="python:3.11-slim",
    root=partial(debian_archive, _PACKAGES),
    changes=("ENV LANG=C.UTF-8", 'CMD ["python3"]'),
    files={
        # There is no package index, so pip must find the requirements installed.
        "/etc/pip.conf": "[global]\nbreak-system-packages = true\nno-index = true\n",
        "/usr/lib/python3/dist-packages/psycopg2_binary-2.9.dist-info/METADATA": """
            Metadata-Version: 2.1
            Name: psycopg2-binary
            Version: 2.9
        """,
    },
    links={"/usr/local/bin/python": "/usr/bin/python3"},
)


class Notes(Scenario):
    service = "db"

    def url(self, node: str, path: str = "/notes") -> str:
        return f"http://{self.example.address(node)}:8000{path}"

    def write(self, node: str, value: str) -> None:
        http(self.url(node), f"text={value}".encode())

    def read(self, node: str) -> set[str]:
        return set(self.counted_words(node))

    def counted_words(self, node: str) -> dict[str, int]:
        """Wait until the worker has processed every note."""
        return eventually(
            lambda: {note["text"]: note["words"] for note in json.loads(http(self.url(node)))},
            lambda words: None not in words.values(),
            PATIENCE,
            0.5,
        )

    def update(self) -> None:
        """No request fails meanwhile, and the worker gets the new code and the new column."""
        edit = self.example.edit
        edit("app/notes.py", '"Notes\\n"', '"All notes\\n"')
        edit("app/notes.py", "int)", "int); ALTER TABLE notes ADD IF NOT EXISTS counted date")
        edit("app/jobs.py", "SET words = %s", "SET counted = now(), words = 100 + %s")
        nodes = itertools.cycle(self.example.nodes)
        with ThreadPoolExecutor() as threads:
            deploy = threads.submit(self.example.shoal, "deploy")
            while not deploy.done():
                self.add_value(next(nodes))
                for _ in range(16):
                    http(self.url(next(nodes)))
                    time.sleep(0.2)
        deploy.result()
        assert http(self.url("m1", "/")) == "All notes\n"
        self.write("m1", "after the update")
        assert self.counted_words("m1")["after the update"] == 103

    def during_power_cut(self) -> None:
        """The web service has no data, so it runs on the other nodes."""
        if self.example.manager == "m1":
            for node in self.example.nodes:
                self.patiently(lambda node: http(self.url(node, "/")), node)


def test_notes_are_kept_and_the_worker_processes_each(tmp_path: Path) -> None:
    images = [PYTHON, import_postgres, import_redis]
    with example_on_sandbox("python-postgres", images, tmp_path) as example:
        example.shoal("env", "set", "DB_PASSWORD=a password")
        Notes(example).run()
