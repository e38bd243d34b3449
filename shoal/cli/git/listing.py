"""`shoal git ls`, and the settings that `shoal git add` prints."""

import argparse
import shlex
from collections.abc import Iterator

from shoal.cli.apps.app_selection import app_flag
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.targets import named_app
from shoal.cli.client.api import Client
from shoal.cli.tables import print_json, print_table
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable, printable_lines
from shoal.model.api.apps.git_sources import LIVE, BranchStatus, SourceStatus
from shoal.model.api.routes.git_routes import SOURCE_LIST, SOURCE_STATUS
from shoal.model.apps.records import Commit
from shoal.model.formats.wording import ago
from shoal.model.git.forges import login_advice

_CELL_LENGTH = 60


async def show(client: Client, arguments: argparse.Namespace) -> int:
    is_one = bool(arguments.app or app_flag(arguments))
    if is_one:
        app = await named_app(client, arguments, arguments.app)
        sources = [await client.get(SOURCE_STATUS.path(app=app), SourceStatus)]
    else:
        sources = await client.get(SOURCE_LIST.path(), list[SourceStatus])
    if arguments.json:
        print_json(sources)
        return 0
    if not sources:
        print("No app is deployed from git: add one with `shoal git add APP URL`.")
        return 0
    print_table(
        ("APP", "BRANCH", "RESULT", "URL", "POLLED", "COMMIT"),
        (row for source in sources for row in _rows(source)),
    )
    for source in sources:
        for app, remark in _remarks(source):
            print(printable_lines(f"\n{app}: {remark}"))
    if is_one:
        print()
        print_settings(sources[0])
    return 0


def print_settings(source: SourceStatus) -> None:
    """Print what the source follows, and what the git server's admin needs."""
    reviews = ", ".join(source.review)
    rows = [
        ("Repository", source.url),
        ("Branch", source.branch),
        ("Path", source.path),
        ("Files", ", ".join(source.files)),
        ("Profiles", ", ".join(source.profiles)),
        ("Domains", ", ".join(source.domains)),
        ("Review apps", reviews and f"{reviews}; at most {source.review_limit}"),
        ("Review domain", source.review_domain),
        ("Refresh", source.refresh),
        *(("Host key", fingerprint) for fingerprint in source.host_keys),
    ]
    width = max(len(name) for name, value in rows if value) + 1
    for name, value in rows:
        if value:
            print(f"{name + ':':{width}} {printable(value)}")
    if source.deploy_key:
        print("\nDeploy key; add it in the repository's settings, without write access:")
        print(f"  {printable(source.deploy_key)}")
    if source.webhook_url:
        print("\nWebhook; optional, it saves the wait for the next poll. Keep it secret:")
        print(f"  {printable(source.webhook_url)}", flush=True)
    for notice in source.notices:
        say(notice)


def poll_error(source: SourceStatus) -> str:
    """Return why the last poll has failed, with advice if the server has denied access."""
    if not source.is_denied:
        return source.error
    if source.url.startswith(("http://", "git://")):  # they take no token
        return f"{source.error}\nCheck the URL. {login_advice(source.url)}"
    if source.deploy_key:
        advice = f"add the deploy key of `shoal git ls {source.app}` to the repository"
    else:
        words = ("shoal", "git", "add", source.app, source.url, "--token-stdin")
        advice = f"give a token that can read it: `{shlex.join(words)}`"
    return f"{source.error}\nCheck the URL, and {advice}. {login_advice(source.url)}".rstrip()


def commit_text(commit: Commit) -> str:
    return printable(f"{commit.id[:7]} {_short(commit.message)}")


def _short(text: str) -> str:
    return text if len(text) <= _CELL_LENGTH else f"{text[: _CELL_LENGTH - 3]}..."


def _branches(source: SourceStatus) -> Iterator[BranchStatus]:
    return filter(None, (source.head, *source.reviews))


def _rows(source: SourceStatus) -> Iterator[tuple[str, ...]]:
    polled = ago(source.polled, SystemClock().now()) if source.polled else "never"
    if source.paused or source.error:
        polled = "paused" if source.paused else f"failed {polled}"
    if source.head is None:
        yield source.app, source.branch or "-", "-", "-", polled, "-"
    for branch in _branches(source):
        name, urls = _short(branch.branch), ",".join(branch.urls) or "-"
        yield branch.app, name, branch.state, urls, polled, commit_text(branch.commit)


def _remarks(source: SourceStatus) -> Iterator[tuple[str, str]]:
    """Yield by app why its newest commit may not be live."""
    if reason := source.paused or poll_error(source):
        yield source.app, reason
    for branch in _branches(source):
        if branch.message and branch.state not in LIVE:
            warnings = (risk.warning for risk in branch.risks)
            yield branch.app, "\n".join((branch.message, *warnings))
