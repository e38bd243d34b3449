"""`docker build --check`: reports build check results as result metadata. Pure."""

from collections.abc import Mapping

import msgspec

from agent.build.builder.context import Context
from agent.build.buildkit.errors import line_ranges, source_info
from shoal.model.dockerfile.directives import check_dockerfile

_NO_LOCATION = {"sourceIndex": -1}


def check_report(context: Context, build_args: Mapping[str, str | None]) -> dict[str, bytes]:
    """Check a Dockerfile. The client exits with status 1 if there are warnings."""
    warnings = [
        {
            "ruleName": finding.rule,
            "detail": finding.text,
            "location": {"ranges": line_ranges(finding.line, finding.line)}
            if finding.line
            else _NO_LOCATION,
        }
        for finding in check_dockerfile(context.dockerfile, context.name, build_args)
        if finding.rule
    ]
    report = {"warnings": warnings, "sources": [source_info(context)]}
    return {
        "result.json": msgspec.json.encode(report),
        "result.statuscode": b"1" if warnings else b"0",
        "version": b"1.0.0",
    }
