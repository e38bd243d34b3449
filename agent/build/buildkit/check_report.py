"""`docker build --check`: what the build checks say, as the metadata of a result. Pure."""

from collections.abc import Mapping

import msgspec

from agent.build.builder.context import Context
from agent.build.buildkit.errors import line_ranges, source_info
from shoal.model.dockerfile.directives import check_dockerfile

_NO_LOCATION = {"sourceIndex": -1}


def check_report(context: Context, build_args: Mapping[str, str | None]) -> dict[str, bytes]:
    """Check a Dockerfile. The client ends with status 1 if a rule has found something."""
    warnings = [
        {
            "ruleName": each.rule,
            "detail": each.text,
            "location": {"ranges": line_ranges(each.line, each.line)}
            if each.line
            else _NO_LOCATION,
        }
        for each in check_dockerfile(context.dockerfile, context.name, build_args)
        if each.rule
    ]
    report = {"warnings": warnings, "sources": [source_info(context)]}
    return {
        "result.json": msgspec.json.encode(report),
        "result.statuscode": b"1" if warnings else b"0",
        "version": b"1.0.0",
    }
