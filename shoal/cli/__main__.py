"""Entry point of `shoal`: imports the chosen subcommand's module and runs it.

Only argparse is imported until the subcommand is known, so `shoal --help` is fast and `shoal
host` forks its children from a process without the client libraries. A subcommand's module
defines `add_arguments(parser)`, which sets the `action` to run (`shoal.cli.subcommands`). It
may define `run(arguments) -> int`, which is called instead, and `with_implied_command(words)`.
"""

import argparse
import atexit
import gc
import importlib
import os
import signal
import sys
from collections.abc import Callable, Container, Sequence
from typing import NamedTuple, NoReturn

from shoal import __version__
from shoal.cli.help.parser import Parser
from shoal.cli.help.spellings import other_names
from shoal.cli.help.topics import TOPICS, topic_named
from shoal.common.error_text import printable_lines
from shoal.common.pki.system_certificates import without_system_certificates
lazy from shoal.model.errors import ClusterError


class Verb(NamedTuple):
    """A subcommand of `shoal` and the module that implements it."""

    name: str
    module: str
    help: str


GROUPS = {
    "Deploy and run apps": (
        Verb(
            "deploy",
            "shoal.cli.apps.deploy.command",
            "build and deploy the project in this directory",
        ),
        Verb("git", "shoal.cli.git.command", "deploy each push to a git repository"),
        Verb("status", "shoal.cli.apps.status", "show problems and the state of each app"),
        Verb("ps", "shoal.cli.apps.ps", "list apps, or an app's services and tasks"),
        Verb("logs", "shoal.cli.apps.tasks.logs", "show the logs of an app or a service"),
        Verb("top", "shoal.cli.usage.top", "show the CPU and memory use of apps and nodes"),
        Verb("df", "shoal.cli.usage.df", "show what uses the disks, and how to free space"),
        Verb("exec", "shoal.cli.apps.tasks.exec", "run a command in a task of a service"),
        Verb(
            "run",
            "shoal.cli.apps.tasks.run",
            "run a command in a new, one-off task of a service",
        ),
        Verb(
            "forward",
            "shoal.cli.apps.tasks.forward",
            "forward a local port to a task of a service",
        ),
        Verb("cp", "shoal.cli.cp.command", "copy files to or from a service, or from a backup"),
        Verb("scale", "shoal.cli.apps.scale", "change the number of replicas of services"),
        Verb("open", "shoal.cli.apps.open_app", "open an app in the browser"),
        Verb("outdated", "shoal.cli.apps.outdated", "show newer images for the apps"),
        Verb(
            "update", "shoal.cli.apps.update", "update an app to the newest images of its tags"
        ),
        Verb(
            "history", "shoal.cli.apps.history", "list an app's versions, or the runs of a job"
        ),
        Verb("rollback", "shoal.cli.apps.rollback", "roll an app back to an earlier version"),
        Verb(
            "promote",
            "shoal.cli.apps.canary.promote",
            "release a canary or preview to all visitors",
        ),
        Verb(
            "abort",
            "shoal.cli.apps.canary.abort",
            "remove a canary or preview; keep the old version",
        ),
        Verb("app", "shoal.cli.app_command", "stop, start, back up or remove an app"),
        Verb("rm", "shoal.cli.apps.remove", "remove an app; short for `shoal app rm`"),
    ),
    "Configure apps": (
        Verb("env", "shoal.cli.settings.env", "set, list and import an app's variables"),
        Verb("secret", "shoal.cli.settings.secret", "set, list and remove an app's secrets"),
        Verb("registry", "shoal.cli.registry", "log in to a registry for private images"),
        Verb("domain", "shoal.cli.domains.command", "add, list and remove an app's domains"),
    ),
    "Data": (
        Verb(
            "volume",
            "shoal.cli.volumes.command",
            "list, remove, back up, restore, move or replicate volumes",
        ),
        Verb("backup", "shoal.cli.backup.command", "back up the cluster and the apps' volumes"),
        Verb(
            "restore",
            "shoal.cli.backup.restore",
            "restore a cluster backup with this host as manager",
        ),
    ),
    "Cluster": (
        Verb(
            "cluster",
            "shoal.cli.cluster.command",
            "create, check, upgrade or recover a cluster; manage saved ones",
        ),
        Verb("node", "shoal.cli.node.command", "add, list, drain and remove nodes"),
        Verb(
            "ingress", "shoal.cli.ingress.command", "manage the HTTPS ingress: on, off, status"
        ),
        Verb("dns", "shoal.cli.ingress.dns", "keep DNS records pointed to the live nodes"),
        Verb("dashboard", "shoal.cli.access.dashboard", "enable and open the dashboard"),
        Verb(
            "access", "shoal.cli.access.command", "manage users and remote access: add, ls, rm"
        ),
        Verb("login", "shoal.cli.access.login", "save a cluster from an admin's login string"),
        Verb("token", "shoal.cli.access.tokens", "create, list and revoke credentials for CI"),
        Verb("alerts", "shoal.cli.alerts.command", "list, configure and silence alerts"),
        Verb(
            "audit",
            "shoal.cli.audit.command",
            "show the audit log of the cluster and its nodes",
        ),
        Verb(
            "upgrade",
            "shoal.cli.install.upgrade",
            "check or finish an upgrade; `shoal cluster upgrade` installs it",
        ),
    ),
    "This host": (
        Verb("install", "shoal.cli.install.install", "install Shoal on this host"),
        Verb(
            "uninstall",
            "shoal.cli.install.uninstall",
            "uninstall Shoal from this host; keeps the data",
        ),
        Verb("doctor", "shoal.cli.doctor.command", "diagnose this host and suggest fixes"),
        Verb(
            "restart",
            "manager.nodes.membership.upgrade.restart_command",
            "restart the daemons, one manager at a time",
        ),
        Verb(
            "host",
            "shoal.supervisor.command",
            "run the daemons on this host (started by systemd)",
        ),
    ),
    "Other": (
        Verb(
            "import",
            "shoal.cli.migrate.import_command",
            "migrate from Docker Swarm, or undo the migration",
        ),
        Verb(
            "export", "shoal.cli.migrate.export_command", "export stack files for Docker Swarm"
        ),
        Verb(
            "sandbox",
            "shoal.cli.sandbox.command",
            "run a multi-node test cluster on this machine",
        ),
        Verb("completion", "shoal.cli.install.completion", "print a shell completion script"),
        Verb(
            "dial-stdio",
            "shoal.cli.client.dial_stdio",
            "proxy stdio to the API (used by ssh:// URLs)",
        ),
    ),
}
"""The subcommands, by their heading in the help. `shoal.cli.help.levels` hides some."""
VERBS = tuple(verb for verbs in GROUPS.values() for verb in verbs)
_NAMES = frozenset(verb.name for verb in VERBS)
LAZY_VERBS = frozenset({"status", "ps", "logs", "top", "df", "exec", "history", "audit"})
"""The commands that import a module only at its first use.

A command that starts daemons, or that installs, upgrades or removes Shoal, must not be here.
"""
_LAZY_IMPORTERS = sys.stdlib_module_names | {"shoal", "msgspec"}
"""In any other package, even a `lazy import` happens at once. The standard library has many."""
_OBJECTS_OF_IMPORTS = 100_000


def build_parser(chosen: Container[str], *, lists_others: bool = True) -> Parser:
    """Build the parser, importing only the chosen subcommands."""
    parser = Parser(
        prog="shoal",
        description="Turn a few Linux hosts into a container platform.",
        epilog="'shoal help COMMAND' describes a command. 'shoal version' prints the version.\n"
        "'shoal help compose' and 'shoal help jobs' show what to write in compose.yaml.",
    )
    parser.groups = {name: [verb.name for verb in verbs] for name, verbs in GROUPS.items()}
    parser.add_argument("--version", action="version", version=f"shoal {__version__}")
    verbs = parser.add_subparsers(dest="verb", metavar="COMMAND", required=True, prog="shoal")
    for verb in (verb for verb in VERBS if lists_others or verb.name in chosen):
        subparser = verbs.add_parser(verb.name, help=verb.help, description=verb.help)
        if verb.name in chosen:
            importlib.import_module(verb.module).add_arguments(subparser)
    parser.add_other_names()
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run one subcommand and return the exit status."""
    leading, words = _split_leading(list(sys.argv[1:] if argv is None else argv))
    words = _for_argparse(leading, words)
    if set(words) in ({"--help", "--all"}, {"-h", "--all"}):
        _print_full_help()
    if words[1:] == ["--help"] and (topic := topic_named(words[0])):
        print(TOPICS[topic], end="")
        sys.exit(0)
    chosen = next((word for word in words if not word.startswith("-")), "")
    chosen = other_names("shoal", _NAMES).get(chosen, chosen)
    parser = _load(chosen, is_first=words[:1] == [chosen], is_own_process=argv is None)
    if not words:
        parser.exit(2, parser.format_help())
    if leading and chosen in parser.commands:
        parser.commands[chosen].check_option(leading[0])
    atexit.register(gc.freeze)  # skips a slow garbage collection at exit
    module = next((importlib.import_module(v.module) for v in VERBS if v.name == chosen), None)
    words = getattr(module, "with_implied_command", list)(words)
    # Words after `--` belong to another program. argparse would also give it the options before
    # `--`.
    ours, theirs = _split(words)
    arguments = parser.parse(ours)
    del arguments.verb
    if module is None:
        parser.error("a command is required")
    if "command_line" in arguments:
        arguments.command_line = words
    if "program" in arguments:  # a `--` after the program name belongs to the program
        arguments.program += words[len(ours) :] if arguments.program else theirs
    elif theirs:
        if "command" not in arguments:
            parser.error(f"unexpected argument after --: {theirs[0]}")
        arguments.command = [*arguments.command, *theirs]
    return _run(getattr(module, "run", None) or arguments.action, arguments)


def _for_argparse(leading: list[str], words: list[str]) -> list[str]:
    """Turn `help` and `version` into flags, or put the leading flags after the command."""
    if words[:1] == ["help"]:
        return [*words[1:], "--help"]
    if words == ["version"]:
        return ["--version"]
    return [words[0], *leading, *words[1:]] if words else []


def _print_full_help() -> NoReturn:
    parser = build_parser({"ps"})  # any command with the connection flags
    print(parser.format_full_help(parser.commands["ps"]), end="")
    parser.exit()


def _split_leading(words: list[str]) -> tuple[list[str], list[str]]:
    """Split off the connection flags before the command, where the docker CLI takes them."""
    flags, end = ("-H", "--context", "--cluster"), 0
    while words[end:] and words[end].startswith(flags):
        end += 2 if words[end] in flags else 1
    return words[:end], words[end:]


def _import_lazily() -> None:
    """Make the imports lazy in Shoal, and in the libraries that are known to work that way."""
    sys.set_lazy_imports_filter(
        lambda importer, *_: (importer or "").partition(".")[0] in _LAZY_IMPORTERS
    )
    sys.set_lazy_imports("all")
    gc.set_threshold(_OBJECTS_OF_IMPORTS)  # or each late import would start collections


def _load(chosen: str, *, is_first: bool, is_own_process: bool) -> Parser:
    """Build the parser without garbage collection: imports create only lasting objects."""
    if is_own_process and chosen in LAZY_VERBS:
        _import_lazily()
    # Only the help and the errors of `shoal` itself name the other commands.
    lists_others = not (is_first and chosen in _NAMES)
    gc.disable()
    try:
        with without_system_certificates():
            return build_parser({chosen}, lists_others=lists_others)
    finally:
        if is_own_process:
            gc.freeze()
        gc.enable()


def _split(words: list[str]) -> tuple[list[str], list[str]]:
    """Split the arguments at `--`."""
    place = words.index("--") if "--" in words else len(words)
    return words[:place], words[place + 1 :]


def _run(run: Callable[[argparse.Namespace], int], arguments: argparse.Namespace) -> int:
    try:
        code = run(arguments)
        sys.stdout.flush()
    except ClusterError as error:
        print(f"shoal: {printable_lines(str(error))}", file=sys.stderr)
        return 1
    except BrokenPipeError:
        # The output pipe was closed (`| head`). Redirect it, or Python would fail again when it
        # flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 128 + signal.SIGPIPE
    else:
        return code


if __name__ == "__main__":
    sys.exit(main())
