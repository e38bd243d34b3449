"""`--json` for the commands that run a rollout: one object on stdout, however they end.

The command prints its usual text, which goes to stderr, and notes facts in `current_result()`.
"""

import argparse
import sys
from collections.abc import Callable
from contextlib import redirect_stdout
from contextvars import ContextVar
from typing import Literal

from msgspec import Struct

from shoal.cli.tables import add_json_argument, print_json
from shoal.common.engine_http.error_statuses import class_of
from shoal.model.api.apps.canaries import CanaryStatus
from shoal.model.api.apps.deploys import AppStatus, Plan, ServiceFailure, Verdict
from shoal.model.errors import ClusterError, Internal, code_of
from shoal.model.formats.json_names import docker_name

_WRONG_USAGE = 2
_SIGNALED = 128


class RolloutOutput(Struct, kw_only=True, rename=docker_name):
    """The printed object. `docs/reference/json-output.md` describes the fields."""

    app: str = ""
    result: Literal["succeeded", "held", "planned", "refused", "failed", "unknown"] = "refused"
    changed: bool = False
    summary: str = ""
    code: str = ""
    warnings: list[str] = []
    status: AppStatus | None = None
    failures: list[ServiceFailure] = []
    canaries: tuple[CanaryStatus, ...] = ()
    plan: Plan | None = None

    def note_verdict(self, verdict: Verdict) -> None:
        self.result = "held" if verdict.is_held else "succeeded"
        if not verdict.succeeded:
            self.result = "failed"
        self.changed, self.summary = verdict.changed, verdict.summary
        self.status, self.canaries = verdict.status, verdict.canaries

    def note_error(self, error: ClusterError) -> None:
        self.summary = str(error)
        self.code = code_of(error) or class_of(error).__name__


_RESULT = ContextVar[RolloutOutput]("result")


def current_result() -> RolloutOutput:
    """Return what `--json` will print. Without the flag, nobody reads it."""
    return _RESULT.get(RolloutOutput())


def add_json_result(parser: argparse.ArgumentParser) -> None:
    """Add `--json` to a command whose action is set."""
    action: Callable[[argparse.Namespace], int] = parser.get_default("action")

    def run(arguments: argparse.Namespace) -> int:
        if not arguments.json:
            return action(arguments)
        token, status = _RESULT.set(output := RolloutOutput()), _SIGNALED
        try:
            with redirect_stdout(sys.stderr):
                status = action(arguments)
        except Exception as error:
            status = 1
            output.note_error(
                error if isinstance(error, ClusterError) else Internal(repr(error))
            )
            raise
        finally:
            _RESULT.reset(token)
            _print(output, status)
        return status

    add_json_argument(parser, "print the result as JSON, and all other output on stderr")
    parser.set_defaults(action=run)


def _print(output: RolloutOutput, status: int) -> None:
    if status >= _SIGNALED:
        output.summary, output.code = output.summary or "interrupted", "Interrupted"
    elif status == 0 and output.result == "refused":  # there was nothing to roll out
        output.result = "succeeded"
    # A path or an argument in a message may not be UTF-8.
    output.app, output.summary, *output.warnings = (
        text.encode(errors="backslashreplace").decode()
        for text in (output.app, output.summary, *dict.fromkeys(output.warnings))
    )
    if status != _WRONG_USAGE:
        print_json(output)
