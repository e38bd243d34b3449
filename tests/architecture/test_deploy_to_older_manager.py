"""A manager of the last release accepts the documents that today's `shoal deploy` sends."""

import json
from pathlib import Path

from shoal.cli.apps.deploy.domain_flag import with_domains
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.project_files import project_of
from tests.upgrade.versions import Version

_COMPOSE = """
    services:
      web: {image: web, x-shoal-domain: "a.test:80"}
      api: {image: api}
    """


def test_domain_key_and_flag_work_with_an_older_manager(
    eighth: Version, tmp_path: Path
) -> None:
    project = with_domains(
        project_of(tmp_path, {"compose.yaml": _COMPOSE}), {"api": "b.test:80"}
    )
    sent = json.dumps(project.document).encode()
    labels = json.loads(eighth.run("converted_labels.py", told=sent))
    assert labels["web"][DOMAIN_LABEL] == "a.test:80"
    assert labels["api"][DOMAIN_LABEL] == "b.test:80"
