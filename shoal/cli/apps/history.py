"""`shoal history`: lists the app versions available to `shoal rollback`."""

import argparse

from shoal.cli.apps.app_selection import add_app_argument, add_optional_app
from shoal.cli.apps.listings import print_lag
from shoal.cli.apps.targets import named_app
from shoal.cli.client.api import Client
from shoal.cli.subcommands import set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.clock import SystemClock
from shoal.model.api.apps.deploys import HistoryEntry
from shoal.model.api.routes.shoal_routes import APP_HISTORY
from shoal.model.apps.records import Commit
from shoal.model.formats.numbers import parse_integer
from shoal.model.formats.wording import ago, utc_text


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_optional_app(parser)
    add_json_argument(parser, "print JSON, with times and images")
    add_app_argument(parser)
    set_action(parser, _list_versions)


def version_number(text: str) -> int:
    """Validate a version argument: `7` or `v7`."""
    number = parse_integer(text.lower().removeprefix("v"))
    if number is None or number < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a version number: see shoal history")
    return number


async def _list_versions(client: Client, arguments: argparse.Namespace) -> int:
    app = await named_app(client, arguments, arguments.app)
    entries = await client.get(APP_HISTORY.path(app=app), list[HistoryEntry])
    if arguments.json:
        print_json(entries)
        return 0
    now = SystemClock().now()
    print_table(
        ("VERSION", "CREATED", "BY", "STATE", "CHANGES", "PERSON", "COMMIT"),
        (
            (
                str(entry.version),
                ago(entry.created_at, now),
                entry.source,
                _state_text(entry),
                "; ".join(entry.changes),
                entry.person,
                _commit_text(entry.commit),
            )
            for entry in entries
        ),
    )
    if backups := [
        (str(entry.version), backup.id, f"version {backup.before}", utc_text(backup.kept_until))
        for entry in entries
        for backup in entry.backups
    ]:
        print(f"\nData for `shoal rollback {app} VERSION --with-data`:")
        print_table(("VERSION", "BACKUP", "TAKEN BEFORE", "KEPT UNTIL"), backups)
    for running in [entry for entry in entries if entry.current] or entries[-1:]:
        if running.state not in ("unfinished", "held"):
            print_lag(app, running.behind)
    return 0


def _state_text(entry: HistoryEntry) -> str:
    notes = ["current"] if entry.current else []
    if entry.behind:
        notes.append(f"behind: {', '.join(entry.behind)}")
    return f"{entry.state} ({'; '.join(notes)})" if notes else entry.state


def _commit_text(commit: Commit | None) -> str:
    if commit is None:
        return ""
    return f"{commit.id[:7]}{'-dirty' if commit.is_dirty else ''} {commit.message}"
