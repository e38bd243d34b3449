"""A host that reboots or loses its power."""

import pytest


@pytest.fixture(scope="module")
def workers() -> int:
    return 0


def test_reboot(project):
    project.up("""
        services:
          db:
            image: app:1
            restart: always
            volumes: ["data:/data"]
            environment: [ON_STOP=echo clean >/data/stop]
          web: {image: app:1, restart: unless-stopped, ports: ["8080:80"], depends_on: [db]}
          stopped: {image: app:1, restart: unless-stopped}
          migrate: {image: app:1, command: "true", restart: "no"}
        volumes: {data: {}}
        """)
    project.do("stop stopped")
    project.runs(db=(1, 1), web=(1, 1), stopped=(0, 1), migrate=(0, 1))
    project.reboot()
    project.runs(db=(1, 1), web=(1, 1))
    project.get(8080, "hello")
    project.sh("db", "cat /data/stop; wget -qO- web", "clean\nhello")
    project.look("db", "file /.dockerenv=regular empty file 755 0:0")
    project.stays(db=1, web=1)


def test_reboot_and_restart_policies(project):
    project.up("""
        services:
          never: {image: app:1, restart: "no"}
          stopped: {image: app:1, restart: always}
        """)
    project.do("stop stopped")
    project.runs(never=(1, 1), stopped=(0, 1))
    project.reboot()
    project.runs(stopped=(1, 1))
    project.stays(stopped=1)


def test_power_cut(project):
    project.up(
        """
        services:
          web:
            image: app:1
            restart: always
            ports: ["127.0.0.1:8080:80"]
            volumes: [./site:/www:ro, ./uploads:/uploads, /cache]
            secrets: [password]
            tmpfs: [/session]
        secrets: {password: {file: password.txt}}
        """,
        {"site/index.html": "page", "password.txt": "secret\n"},
    )
    project.sh("web", "echo a >/uploads/a; echo b >/cache/b; touch /session/c")
    project.runs(web=(1, 1))
    project.reboot(is_power_cut=True)
    project.runs(web=(1, 1))
    project.get(8080, "page", on_loopback=True)
    project.sh(
        "web", "cat /uploads/a /cache/b /run/secrets/password; ls /session", "a\nb\nsecret"
    )
    project.do("up")
    project.stays(web=1)
