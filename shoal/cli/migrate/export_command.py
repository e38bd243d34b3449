"""`shoal export`: writes the cluster as stack files for Docker Swarm."""

import argparse
import shlex
from pathlib import Path

from shoal.cli.client.api import Client
from shoal.cli.migrate.export_notes import AppFacts
from shoal.cli.migrate.inventory import Inventory, read_inventory
from shoal.cli.migrate.stack_files import Export, export
from shoal.cli.migrate.survey import read_volumes
from shoal.cli.subcommands import set_action
from shoal.common.engine_http.response_masking import MASKED
from shoal.common.error_text import printable
from shoal.model.api.apps.status import AppStatus
from shoal.model.api.routes.history_routes import APP_DEPENDENCIES
from shoal.model.api.routes.shoal_routes import APP_LIST
from shoal.model.errors import FailedPrecondition, PermissionDenied


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_action(parser, _export)
    add = parser.add_argument
    add(
        "directory",
        nargs="?",
        type=Path,
        default=Path("shoal-export"),
        metavar="DIRECTORY",
        help="output directory (default: %(default)s)",
    )
    add(
        "--stack",
        action="append",
        default=[],
        metavar="NAME",
        help="export only this stack or app",
    )
    add("--force", action="store_true", help="overwrite existing files")


async def _export(client: Client, arguments: argparse.Namespace) -> int:
    inventory = await read_inventory(client)
    facts = await _read_facts(client, arguments.stack)
    result, directory = export(inventory, arguments.stack, facts), arguments.directory
    await _refuse_masked(client, inventory, result)
    if not result.stacks:
        print("The cluster has no services to export.")
        return 0
    try:
        _write(result, directory, force=arguments.force)
    except OSError as error:
        raise FailedPrecondition(
            f"cannot write {error.filename or directory}: {error.strerror}"
        ) from error
    for note in result.notes:
        print(f"note: {printable(note)}")
    print("note: backups, alerts, users and deploys from git are not part of a stack file")
    if result.secrets:
        print("Secrets cannot be read through the API. Write these files:")
        print(*(f"  {directory / path}" for path in sorted(result.secrets)), sep="\n")
    print(
        "Push or load any images that are not in a registry. Then run on the Swarm, in"
        " this order:"
    )
    for stack, file in result.stacks.items():
        print(
            " ",
            printable(
                shlex.join(["docker", "stack", "deploy", "-c", str(directory / file), stack])
            ),
        )
    return 0


async def _read_facts(client: Client, stacks: list[str]) -> AppFacts:
    apps = await client.get(APP_LIST.path(), list[AppStatus])
    apps = [app for app in apps if app.name in stacks or not stacks]
    services = (service for app in apps for service in app.services)
    return AppFacts(
        depends_on={app.name: await _dependencies(client, app.name) for app in apps},
        stopped={
            service.id for service in services if service.state in ("stopped", "stopping")
        },
        volumes=await read_volumes(client),
    )


async def _dependencies(client: Client, app: str) -> dict[str, dict[str, str]]:
    return await client.get(APP_DEPENDENCIES.path(app=app), dict[str, dict[str, str]])


async def _refuse_masked(client: Client, inventory: Inventory, result: Export) -> None:
    """Refuse to export if the user's role sees only masked passwords and configs."""
    has_mask = any(MASKED.encode() in content for content in result.files.values())
    if not has_mask and all(config.spec.data for config in inventory.configs.values()):
        return
    try:
        await client.get("/swarm", object)  # admin only; admins get unmasked values
    except PermissionDenied as error:
        raise PermissionDenied(
            f"values of this export are masked for your role ({MASKED}), so its files would not"
            " work: nothing was written; export as an admin"
        ) from error


def _write(result: Export, directory: Path, *, force: bool) -> None:
    """Write the files with owner-only access: they can contain passwords."""
    for name in result.files:
        if not force and (directory / name).exists():
            raise FailedPrecondition(f"{directory / name} exists: add --force to replace it")
    for folder in sorted(
        {(directory / path).parent for path in (*result.files, *result.secrets)}
    ):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for name, content in result.files.items():
        (directory / name).touch(mode=0o600)
        (directory / name).write_bytes(content)
