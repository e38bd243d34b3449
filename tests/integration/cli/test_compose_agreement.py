"""Project loading matches the output of the real `docker-compose config`."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions
from tests.project_files import write_files
from tests.tools import tool

_USERS_KEYS = ("environment", "labels", "args", "networks")


def comparable(value: Any, directory: Path, key: str = "") -> Any:
    """Normalize empty values, defaults, extensions and paths for comparison."""
    if isinstance(value, list):
        items = [comparable(item, directory) for item in value]
        return sorted(items) if key == "extra_hosts" else items
    if isinstance(value, dict):
        entries = {name: comparable(entry, directory, name) for name, entry in value.items()}
        if key in _USERS_KEYS:
            return entries
        return {
            name.lower(): entry
            for name, entry in entries.items()
            if bool(entry) != (name == "create_host_path")
            or (name, entry) == ("entrypoint", [])
            if not name.startswith("x-") and name != "label_file"
            if (name, entry) != ("target", f"/run/secrets/{value.get('source')}")
        }
    if key in ("source", "file") and value.startswith("."):
        return os.path.normpath(directory / value)
    if key == "target" and isinstance(value, str):
        return os.path.normpath(value)
    return value


def assert_agreement(directory: Path, shell: dict[str, str] | None = None, **more: Any) -> None:
    environment = {"HOME": str(directory), "FROM_SHELL": "shell", **(shell or {})}
    options = ProjectOptions(directory=directory, environment=environment, **more)
    flags = {
        "--file": options.files,
        "--env-file": options.env_files,
        "--profile": options.profiles,
        "--project-name": [options.name],
        "--project-directory": [str(options.project_directory or "")],
    }
    arguments = [
        f"{flag}={value}" for flag, values in flags.items() for value in values if value
    ]
    printed = subprocess.run(
        [tool("docker-compose"), *arguments, "config", "--format=json"],
        cwd=directory,
        env=environment,
        input=options.stdin,
        capture_output=True,
    )
    assert printed.returncode == 0, printed.stderr.decode()
    project = load_project(options)
    ours, theirs = (
        json.dumps(comparable(document, project.directory), indent=1, sort_keys=True)
        for document in (project.document, json.loads(printed.stdout.replace(b"$$", b"$")))
    )
    assert ours == theirs


def test_short_syntax_and_yaml_features_match_compose(tmp_path: Path) -> None:
    text = Path(__file__).with_name("short_syntax.yaml").read_text()
    write_files(tmp_path, {"compose.yaml": text})
    assert_agreement(tmp_path)


def test_interpolation_matches_compose(tmp_path: Path) -> None:
    texts = [
        f"<${{{name}{operator}word}}>"
        for name in ("SET", "EMPTY", "UNSET")
        for operator in ("-", ":-", "+", ":+")
    ]
    texts += [
        *("$SET.$UNSET/${SET}x", "$$SET $$$SET $${SET}", "5$ $1 $(date) $", "${EMPTY?no}"),
        *("${UNSET:-${EMPTY:-$SET}} ${SET:-a}}", '${UNSET:-{"a": {"b": 1}}}', "${UNSET:-a{b}"),
        *("${SET:-${UNSET:?unused}}", "${UNSET:-a:-b?c}", "${UNSET:-$$}", "$DOLLAR", "$set"),
        *("$COMPOSE_PROJECT_NAME", "$PWD", "${SET:-{}}"),
    ]
    service = {"image": "a", "command": texts, "labels": {"$SET": "key"}}
    write_files(tmp_path, {"compose.yaml": json.dumps({"services": {"a": service}})})
    assert_agreement(tmp_path, {"SET": "value", "EMPTY": "", "DOLLAR": "$SET"})


def test_command_splitting_matches_compose(tmp_path: Path) -> None:
    commands = [
        *("a && b", "a; b", "a 2>log", "a > log", "a|b", "a $$(b c) `d e`", "a\n  b \\\n c"),
        *(r"""a\tb "c\nd" 'e\nf' """, """a"b"'c' '' x""", "a #b", "é\u00a0x", 'a "$$(b) (c)"'),
    ]
    services = {
        f"s{at}": {"image": "a", "command": command} for at, command in enumerate(commands)
    }
    write_files(tmp_path, {"compose.yaml": json.dumps({"services": services})})
    assert_agreement(tmp_path)


_ENV_FILES = {
    "compose.yaml": """
        services:
          a:
            image: a:$TAG
            environment: {OWN: own, WINS: environment, NO_VALUE: , TAG: }
            env_file:
              - first.env
              - {path: missing.env, required: false}
              - {path: second.env}
              - {path: raw.env, format: raw}
            label_file: [labels]
            labels: {b: own}
          b: {image: b, env_file: second.env, label_file: labels}
        """,
    ".env": "MAJOR=1\nTAG=${MAJOR}.2\nFROM_SHELL=file\nSEEN=$FROM_SHELL\n",
    "first.env": r"""
        # comment
        export EXPORTED = spaced out  # comment
        HASH=a#b
        ONLY_COMMENT= # comment
        YAML: style
        SINGLE='$TAG \n it\'s \\' # comment
        DOUBLE="$TAG \$TAG \n \t \" \\ \x \0101 # text"
        PLAIN=a\nb "c" $$
        LINES="one
        two"
        EMPTY=
        FROM_SHELL
        NOWHERE
        dotted.name-1[0]=ä
        WINS=file
        NO_VALUE=file
        REFERENCES=$OWN $HASH $SEEN $WINS
        LATER=first
        """,
    "second.env": "LATER=second after ${LATER:-none}\r\nLAST=x",
    "raw.env": '# comment\n  RAW="$TAG" # text \r\nMAJOR\n',
    "labels": "a=1\nb=2\nc=$a$TAG\n",
}

_OVERRIDES = {
    "compose.yaml": """
        services:
          a:
            image: a
            build: ./a
            command: one two
            entrypoint: [old]
            environment: [A=1, B=1, C=1, D=1]
            labels: {a: 1}
            ports: ["80:80", "53:53/udp"]
            volumes: ["./a:/data", "/b:/b"]
            secrets: [key]
            dns: 192.0.2.1
            cap_add: [CHOWN]
            extra_hosts: ["a=192.0.2.1"]
            healthcheck: {test: [CMD, a], retries: 1}
            logging: {driver: syslog, options: {tag: a}}
            networks: {net: {aliases: [x]}}
            depends_on: {b: {condition: service_healthy, required: false}}
            ulimits: {nofile: {soft: 1, hard: 2}}
            deploy: {placement: {constraints: [node.role==worker]}}
          b: {image: b, ports: [1], expose: [1], logging: {driver: local, options: {a: b}}}
          gone: {image: c}
        networks: {net: {ipam: {config: [{subnet: 10.1.0.0/24, gateway: 10.1.0.1}]}}}
        secrets: {key: {external: true}}
        """,
    "compose.override.yaml": """
        services:
          a:
            build: {target: last}
            command: three
            entrypoint:
            environment: {B: 2, C: }
            labels: [b=2]
            ports: [{target: 80, published: "80", mode: host}, "53:53"]
            volumes: ["./other:/data/:ro"]
            secrets: [{source: key, uid: "1"}]
            dns: [192.0.2.2, 192.0.2.1]
            cap_add: [CHOWN, KILL]
            extra_hosts: {a: 192.0.2.2}
            healthcheck: {test: [CMD, b]}
            logging: {driver: local}
            networks: [net, default]
            depends_on: {b: {condition: service_started}}
            ulimits: {nofile: 3}
            deploy: {placement: {constraints: [node.labels.a==b]}}
          b: {ports: !override [2], expose: !reset [], logging: {options: {c: d}}}
          gone: !reset
        networks: {net: {ipam: {config: [{subnet: 10.1.0.0/24, ip_range: 10.1.0.0/25}]}}}
        ---
        services: {b: {user: second-document}}
        """,
}

_SUBNETS = {
    "compose.yaml": """
        services: {a: {image: a}}
        networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}
        ---
        networks: {default: {ipam: {config: [{subnet: 10.2.0.0/24}]}}}
        """
}

_EXTENDS = {
    "compose.yaml": """
        services:
          a: {extends: {file: lib/base.yaml, service: middle}, environment: {A: own}}
          b: {extends: a, ports: !override [2], volumes: [./b:/b], depends_on: [a]}
          c: {extends: {service: b}, environment: !reset {}}
          d: {extends: {file: lib/base.yaml, service: no-context}}
        """,
    "lib/base.yaml": """
        services:
          middle: {extends: {file: deep/root.yaml, service: root}, env_file: vars, ports: [1]}
          no-context: {build: {target: x}}
        """,
    "lib/vars": "FILE=lib",
    "lib/deep/root.yaml": """
        services:
          root: {build: ., volumes: [./data:/data], environment: [A=root, B=$FROM_SHELL]}
        """,
}

_INCLUDE = {
    "compose.yaml": """
        include:
          - db/compose.yaml
          - {path: [q/a.yaml, q/b.yaml], project_directory: q/work, env_file: q/vars}
        services:
          web: {image: "web:${INNER:-unseen}", depends_on: [db]}
          queue: {labels: [from=main]}
          copy: {extends: common}
        """,
    ".env": "OUTER=outer",
    "common.yaml": "services: {common: {image: common, ports: [1]}}",
    "db/compose.yaml": """
        name: other
        include: [../common.yaml]
        services:
          db:
            image: db:$INNER-$OUTER-$COMPOSE_PROJECT_NAME
            build: {target: db}
            environment: [INNER]
            env_file: vars
            volumes: [data:/data, ./init:/init]
            configs: [vars]
        volumes: {data: }
        configs: {vars: {file: vars}}
        """,
    "db/.env": "INNER=inner\nOUTER=hidden",
    "db/vars": "SEEN=$OUTER-$INNER",
    "q/a.yaml": "services: {queue: {image: 'q:$Q', volumes: [./x:/x]}}",
    "q/b.yaml": "services: {queue: {user: b}}",
    "q/vars": "Q=7",
    "q/work/x": "",
}


@pytest.mark.parametrize(
    "files",
    [_ENV_FILES, _OVERRIDES, _SUBNETS, _EXTENDS, _INCLUDE],
    ids=["env files", "overrides", "subnets", "extends", "include"],
)
def test_multi_file_projects_match_compose(tmp_path: Path, files: dict[str, str]) -> None:
    write_files(tmp_path, files)
    assert_agreement(tmp_path)


_PLACES = {
    "docker-compose.yml": """
        services:
          a: {image: "a:$A-$B", volumes: [./x:/x]}
          debug: {image: d, profiles: [debug], volumes: [dumps:/dumps]}
          tool: {image: t, profiles: [tools, more]}
        volumes: {dumps: }
        """,
    "docker-compose.yaml": "services: {second-choice: {image: a}}",
    "docker-compose.override.yml": "services: {a: {user: override}}",
    ".env": "A=top\nB=top",
    "other.env": "A=other\nCOMPOSE_PROJECT_NAME=from-file\nCOMPOSE_PROFILES=more",
    "below/.env": "A=below",
    "pointer/.env": "COMPOSE_FILE=../prod/app.yml\nB=pointer",
    "prod/app.yml": "name: app-$A\nservices: {a: {image: 'p:$A-$B', volumes: [./y:/y]}}",
    "prod/.env": "A=prod\nB=prod",
}


@pytest.mark.parametrize(
    ("start", "options"),
    [
        ("below", {}),
        ("pointer", {}),
        ("", {"files": ["prod/app.yml"]}),
        ("", {"files": ["docker-compose.yml", "prod/app.yml"], "name": "given"}),
        ("", {"files": ["prod/app.yml"], "project_directory": Path("below")}),
        ("", {"files": ["-"], "stdin": b"services: {a: {image: $A, build: x}}"}),
        ("", {"env_files": [".env", "other.env"]}),
        ("", {"profiles": ["*"], "shell": {"COMPOSE_DISABLE_ENV_FILE": "1"}}),
        ("", {"profiles": ["debug"], "shell": {"COMPOSE_ENV_FILES": "other.env"}}),
        (
            "",
            {
                "shell": {
                    "COMPOSE_FILE": "prod/app.yml;docker-compose.yml",
                    "COMPOSE_PATH_SEPARATOR": ";",
                }
            },
        ),
    ],
)
def test_project_discovery_matches_compose(
    tmp_path: Path, start: str, options: dict[str, Any]
) -> None:
    write_files(tmp_path / "_My App.2", _PLACES)
    assert_agreement(tmp_path / "_My App.2" / start, **options)
