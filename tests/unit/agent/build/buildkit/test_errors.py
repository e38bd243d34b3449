"""Error details that let a client show the failed Dockerfile lines."""

import base64
import json

from agent.build.builder.context import Context
from agent.build.buildkit.errors import failed_in_dockerfile
from shoal.model.errors import ClusterError


def test_error_details_include_dockerfile_and_line_range() -> None:
    context = Context(root=None, dockerfile="FROM a\nRUN b\n", name="deep/D")
    failed = failed_in_dockerfile(ClusterError("why"), context, (2, 3))
    assert str(failed) == "why"
    [detail] = failed.details
    assert detail.type_url == "github.com/moby/buildkit/errdefs.Source+json"
    source = json.loads(detail.value)
    assert source["info"]["filename"] == "deep/D"
    assert base64.b64decode(source["info"]["data"]) == b"FROM a\nRUN b\n"
    assert source["ranges"] == [{"start": {"line": 2}, "end": {"line": 3}}]
    assert not failed_in_dockerfile(ClusterError("why"), context, None).details
