"""`--domain` chooses a service by its Dockerfile."""

from pathlib import Path

import pytest

from shoal.cli.apps.deploy.domain_flag import parse_domain_flags
from shoal.model.errors import InvalidArgument
from tests.project_files import project_of

_DOCKERFILE = """
    FROM base AS worker
    FROM worker AS server
    expose 80
    FROM server
    """
_COMPOSE = """
    services:
      app: {build: .}
      jobs: {build: {context: ., target: %s}}
      db: {image: db, ports: [5432]}
    """


def test_only_built_service_with_expose_is_chosen(tmp_path: Path) -> None:
    files = {"Dockerfile": _DOCKERFILE, "compose.yaml": _COMPOSE % "worker"}
    assert parse_domain_flags(project_of(tmp_path, files), ["a.test"], ()) == {"app": "a.test"}
    both = project_of(tmp_path, {"compose.yaml": _COMPOSE % "server"})
    with pytest.raises(InvalidArgument, match=r"several services .*app, jobs, db"):
        parse_domain_flags(both, ["a.test"], ())
