"""What `shoal env` and `shoal secret` share: their options, their requests and their table."""

import argparse
from collections.abc import Iterable

from msgspec.structs import replace

from shoal.cli.apps.app_selection import add_app_argument, selected_app
from shoal.cli.apps.canary_flags import add_canary_arguments
from shoal.cli.apps.json_result import add_json_result
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.report import roll_out
from shoal.cli.apps.rollout import RolloutClient, add_rollout_arguments
from shoal.cli.apps.targets import service_of
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.consent import consent_of
from shoal.cli.subcommands import Subcommands, add_command, add_subcommands
from shoal.model.api.apps.settings import SecretsChange, Setting, SettingsList, VariablesChange
from shoal.model.api.routes.shoal_routes import SECRETS_CHANGE, SETTINGS_LIST, VARIABLES_CHANGE
from shoal.model.git.reviews import SCOPE_SUFFIX, review_scope


def add_group(parser: argparse.ArgumentParser) -> Subcommands:
    """Add the subcommands' place, and the options that may also come before them."""
    add_app_argument(parser)
    add_connection_arguments(parser)
    return add_subcommands(parser)


def add_app_command(
    commands: Subcommands, name: str, meaning: str, *, reviews: bool = True
) -> argparse.ArgumentParser:
    parser = add_command(commands, name, meaning)
    parser.set_defaults(review=False)
    if reviews:
        parser.add_argument(
            "--review", action="store_true", help="those of the app's review apps instead"
        )
    add_app_argument(parser)
    return parser


def add_change_arguments(parser: argparse.ArgumentParser, service_help: str) -> None:
    parser.add_argument(
        "-s", "--service", action="append", default=[], metavar="SERVICE", help=service_help
    )
    parser.add_argument(
        "--no-deploy", action="store_true", help="only store the change; restart nothing"
    )
    add_canary_arguments(parser)
    add_rollout_arguments(parser)
    add_json_result(parser)


async def settings_owner(client: Client, arguments: argparse.Namespace) -> str:
    """Return the selected app, or with `--review` the name for its review apps."""
    app = await selected_app(client, arguments)
    return review_scope(app) if arguments.review else app


def owner_flags(owner: str) -> str:
    """Return the flags that select a result of `settings_owner` in any folder."""
    app = owner.removesuffix(SCOPE_SUFFIX)
    return f"--app {app}" + " --review" * (app != owner)


async def send_change(client: Client, arguments: argparse.Namespace) -> int:
    """Send `arguments.change`, show its rollout, and return the exit status."""
    app = await settings_owner(client, arguments)
    change: VariablesChange | SecretsChange = replace(
        arguments.change,
        services=tuple(
            service_of(app.removesuffix(SCOPE_SUFFIX), text) for text in arguments.service
        ),
        no_deploy=arguments.no_deploy,
        timeout=arguments.timeout,
        canary=arguments.canary,
    )
    route = VARIABLES_CHANGE if isinstance(change, VariablesChange) else SECRETS_CHANGE
    consent = consent_of(arguments)._replace(command=())  # the line may hold secret values
    rollout = RolloutClient(client, app, consent)
    return await roll_out(rollout, route, change, f"Updating {app}", arguments.progress)


async def list_settings(client: Client, app: str) -> SettingsList:
    return await client.get(SETTINGS_LIST.path(app=app), SettingsList)


def services_text(setting: Setting, *, is_review: bool = False) -> str:
    """Return a table's cell for the services that a setting reaches."""
    if is_review:
        return ", ".join(("those that use it", *setting.named_services))
    state = "failed" if setting.failed else "pending"
    names = (
        f"{name} ({state})" if name in setting.pending else name for name in setting.services
    )
    return ", ".join(names) or "none"


def explain_failed(settings: Iterable[Setting]) -> None:
    if names := ", ".join(setting.name for setting in settings if setting.failed):
        say(
            f"The stored value of {names} has failed, so deploys do not apply it. Set it again,"
            " or retry it with `shoal env apply`."
        )


def removal_notes(owner: str, removed: Iterable[Setting]) -> list[str]:
    """Return a sentence for each removed variable or secret that services still have."""
    return [
        f"{setting.name} was removed, but is still in {', '.join(setting.pending)}: run"
        f" `shoal env apply {owner_flags(owner)}`"
        for setting in removed
    ]
