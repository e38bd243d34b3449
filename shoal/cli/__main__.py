"""The `shoal` command: imports the module of the chosen verb and runs it.

Until the verb is known, only argparse is imported. So `shoal --help` answers at once, and
`shoal host` forks its children from a process without the client's libraries. A verb's module
has `add_arguments(parser)` and `run(arguments) -> int`, and may have
`with_implied_command(words)`.
"""

import argparse
import atexit
import gc
import importlib
import os
import signal
import sys
from collections.abc import Callable, Container, Sequence
from typing import NamedTuple

from shoal import __version__
from shoal.common.pki.system_certificates import without_system_certificates


class Verb(NamedTuple):
    """A verb of `shoal`, and the module that runs it."""

    name: str
    module: str
    help: str


VERBS = (
    Verb("deploy", "shoal.cli.apps.deploy", "build and run the project of this folder"),
    Verb("ps", "shoal.cli.apps.ps", "list apps, or the services and tasks of one"),
    Verb("logs", "shoal.cli.apps.logs", "show the output of an app or a service"),
    Verb("exec", "shoal.cli.apps.execute", "run a command in a task of a service"),
    Verb("history", "shoal.cli.apps.history", "list the last versions of an app"),
    Verb("rollback", "shoal.cli.apps.rollback", "return an app to an earlier version"),
    Verb("app", "shoal.cli.apps.app", "remove an app with its history"),
    Verb("node", "shoal.cli.node", "drain a node, or activate it again"),
    Verb("dashboard", "shoal.cli.access.dashboard", "switch the dashboard on, and open it"),
    Verb("alerts", "shoal.cli.alerts.command", "be told when something breaks; silence it"),
    Verb("audit", "shoal.cli.audit.command", "show who did what, in the cluster and on hosts"),
    Verb("install", "shoal.cli.install.install", "set up this machine as a host"),
    Verb("uninstall", "shoal.cli.install.uninstall", "stop being a host; the data stays"),
    Verb(
        "restart",
        "manager.membership.upgrade.restart_command",
        "restart the daemons; managers in turn",
    ),
    Verb("upgrade", "shoal.cli.install.upgrade", "the nodes' versions and the store's format"),
    Verb("access", "shoal.cli.access.command", "who may in from outside: add, ls, rm"),
    Verb("host", "shoal.supervisor.command", "run this machine as a host; what systemd starts"),
    Verb(
        "doctor", "shoal.cli.doctor.command", "say what is wrong with this host, and what helps"
    ),
    Verb("ingress", "shoal.cli.ingress.command", "HTTPS on every host: on, off, status"),
    Verb("backup", "shoal.cli.backup.command", "back up the cluster, now or by a schedule"),
    Verb(
        "restore",
        "shoal.cli.backup.restore",
        "make this host the manager of a backup's cluster",
    ),
    Verb("volume", "shoal.cli.backup.volume", "back up, restore or move a volume"),
    Verb("import", "shoal.cli.migrate.import_command", "move in from a Docker Swarm, or back"),
    Verb("export", "shoal.cli.migrate.export_command", "write stack files for a Docker Swarm"),
    Verb("sandbox", "shoal.cli.sandbox.command", "several hosts on this machine, to try it on"),
    Verb("completion", "shoal.cli.install.completion", "print a shell's completion script"),
    Verb("dial-stdio", "shoal.cli.client.dial_stdio", "this host's end of an ssh:// address"),
)


def build_parser(chosen: Container[str]) -> argparse.ArgumentParser:
    """Return the parser; only the chosen verbs are imported and get their arguments."""
    parser = argparse.ArgumentParser(
        prog="shoal", description="A container platform out of a few Linux hosts."
    )
    parser.add_argument("--version", action="version", version=f"shoal {__version__}")
    verbs = parser.add_subparsers(dest="verb", metavar="VERB", required=True)
    for verb in VERBS:
        subparser = verbs.add_parser(verb.name, help=verb.help, description=verb.help)
        if verb.name in chosen:
            importlib.import_module(verb.module).add_arguments(subparser)
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run one verb and return the exit status."""
    words = list(sys.argv[1:] if argv is None else argv)
    if words[2:] and words[0] in ("-H", "--context"):  # where the docker CLI has them
        words[:3] = words[2], *words[:2]
    elif words[1:] and words[0].startswith(("-H", "--context=")) and words[0] != "-H":
        words[:2] = words[1], words[0]
    chosen = next((word for word in words if not word.startswith("-")), "")
    with without_system_certificates():
        parser = build_parser({chosen})
    atexit.register(gc.freeze)  # or Python would search all modules for garbage as it ends
    module = next((importlib.import_module(v.module) for v in VERBS if v.name == chosen), None)
    words = getattr(module, "with_implied_command", list)(words)
    # Words after `--` belong to another program. argparse would also give it the options before
    # `--`.
    ours, theirs = _split(words)
    arguments = parser.parse_args(ours)
    del arguments.verb
    if module is None:
        parser.error("a verb is wanted")
    if "program" in arguments:  # a `--` after the program's name is the program's
        arguments.program += words[len(ours) :] if arguments.program else theirs
    elif theirs:
        if "command" not in arguments:
            parser.error(f"nothing is expected after --, but there is {theirs[0]}")
        arguments.command = [*arguments.command, *theirs]
    return _run(module.run, arguments)


def _split(words: list[str]) -> tuple[list[str], list[str]]:
    """Return the words before `--` and those after it."""
    place = words.index("--") if "--" in words else len(words)
    return words[:place], words[place + 1 :]


def _run(run: Callable[[argparse.Namespace], int], arguments: argparse.Namespace) -> int:
    from shoal.model.errors import ClusterError  # not at the top: `--help` does not need it

    try:
        code = run(arguments)
        sys.stdout.flush()
    except ClusterError as error:
        print(f"shoal: {error}", file=sys.stderr)
        return 1
    except BrokenPipeError:
        # The reader of our output has stopped (`| head`). Python would fail again when it
        # flushes the rest at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 128 + signal.SIGPIPE
    else:
        return code


if __name__ == "__main__":
    sys.exit(main())
