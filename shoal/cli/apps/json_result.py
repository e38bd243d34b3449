"""`--json` for the commands that run a rollout. They note facts in `current_result()`."""

import argparse
from contextvars import ContextVar
from typing import Literal

from msgspec import Struct

from shoal.cli.apps.json_outcome import SIGNALED, add_json_outcome, note_interruption
from shoal.cli.tables import print_json
from shoal.model.api.apps.canaries import CanaryStatus
from shoal.model.api.apps.deploys import Plan, ServiceFailure, Verdict
from shoal.model.api.apps.status import AppStatus
from shoal.model.formats.json_names import docker_name

_WRONG_USAGE = 2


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

    def print_at_exit(self, status: int) -> None:
        if status >= SIGNALED:
            note_interruption(self)
        elif status == 0 and self.result == "refused":  # there was nothing to roll out
            self.result = "succeeded"
        # A path or an argument in a message may not be UTF-8.
        self.app, self.summary, *self.warnings = (
            text.encode(errors="backslashreplace").decode()
            for text in (self.app, self.summary, *dict.fromkeys(self.warnings))
        )
        if status != _WRONG_USAGE:
            print_json(self)


_RESULT = ContextVar[RolloutOutput]("result")


def current_result() -> RolloutOutput:
    """Return what `--json` will print. Without the flag, nobody reads it."""
    return _RESULT.get(RolloutOutput())


def add_json_result(parser: argparse.ArgumentParser) -> None:
    """Add `--json` to a command whose action is set."""
    help_text = "print the result as JSON, and all other output on stderr"
    add_json_outcome(parser, _RESULT, RolloutOutput, help_text)
