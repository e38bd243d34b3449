"""`shoal sandbox ...`: options, output, exit codes. Progress goes to stderr, results to stdout.

`lifecycle` implements the subcommands. Called by `shoal.cli.__main__`.
"""

import argparse
import json
import os
import re
import sys
from pathlib import Path
from typing import Any, NoReturn

from shoal.cli.sandbox import boot
from shoal.cli.sandbox.lifecycle import Lifecycle
from shoal.cli.sandbox.plan import HostPlan, Layout, SandboxPlan, check_name
from shoal.cli.sandbox.processes import DAEMONS
from shoal.cli.sandbox.registry import DEFAULT_BASE, Registry
from shoal.cli.tables import add_json_argument, print_table
from shoal.common.linux.privileges import missing_privileges
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument

DEFAULT_NAME = "default"
_BASE_VARIABLE = "SHOAL_SANDBOX_DIR"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    verbs = parser.add_subparsers(dest="sandbox_verb", required=True, metavar="VERB")
    up = _verb(verbs, "up", "create hosts and, unless --bare, join them into a cluster")
    up.add_argument("--managers", type=int, default=3, metavar="M", help="default: 3")
    up.add_argument("--workers", type=int, default=2, metavar="W", help="default: 2")
    up.add_argument(
        "--bare", action="store_true", help="start the hosts without forming a cluster"
    )
    up.add_argument(
        "--uplink", action="store_true", help="give the hosts this machine's network access"
    )
    up.add_argument(
        "--mesh",
        action="store_true",
        help="connect the hosts with a WireGuard mesh, as `shoal cluster create` does",
    )
    up.add_argument(
        "--behind-nat",
        action="append",
        default=[],
        metavar="HOST",
        help="put a host (m1, w2, ...) behind its own NAT router; repeatable; implies --mesh",
    )
    add_json_argument(up, "print the hosts as JSON")
    _verb(verbs, "down", "delete the sandbox and all its data, without asking")
    ls = _verb(verbs, "ls", "list the hosts of all sandboxes, or of the named one")
    ls.set_defaults(name=None)
    add_json_argument(ls, "print the hosts as JSON")
    run_in = _verb(verbs, "exec", "run a command on a host: exec HOST -- CMD")
    run_in.add_argument("host")
    run_in.add_argument("command", nargs="*", metavar="-- CMD")
    _verb(
        verbs, "stop", "stop a host's daemons gracefully; containers keep running"
    ).add_argument("host")
    reboot = _verb(verbs, "reboot", "shut a host down as `reboot` does, and boot it again")
    reboot.add_argument("host")
    reboot.add_argument(
        "--stay-off", action="store_true", help="like `poweroff`; `start` boots the host"
    )
    kill = _verb(verbs, "kill", "cut a host's power, or kill one of its daemons")
    kill.description = (
        "cut a host's power, or kill one of its daemons; like a dead server, a host without"
        " power closes none of its connections"
    )
    kill.add_argument("host")
    kill.add_argument("what", nargs="?", default="", choices=["", *DAEMONS, "daemons"])
    _verb(verbs, "start", "boot a host, or start its daemons").add_argument("host")
    link = _verb(
        verbs, "link", "link HOST down|up, link HOST drop PEER, link HOST loss PERCENT"
    )
    link.add_argument("host")
    link.add_argument(
        "action",
        choices=["down", "up", "drop", "loss"],
        help="`up` also clears `drop` and `loss`",
    )
    link.add_argument("peer", nargs="?", metavar="PEER|PERCENT")


def _verb(verbs: Any, name: str, text: str) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = verbs.add_parser(name, help=text, description=text)
    parser.add_argument("--name", default=DEFAULT_NAME, help="name of the sandbox")
    parser.add_argument(
        "--dir",
        type=Path,
        default=Path(os.environ.get(_BASE_VARIABLE, DEFAULT_BASE)),
        help=f"directory for sandbox files (${_BASE_VARIABLE}; default {DEFAULT_BASE})",
    )
    return parser


def run(args: argparse.Namespace) -> int:
    """Run a subcommand. On error, print one line to stderr and return 1."""
    # After `su`, PATH lacks the directories of nft and runc.
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/local/sbin:/usr/sbin:/sbin"
    try:
        if args.sandbox_verb == "up" and (missing := missing_privileges()):
            raise FailedPrecondition(missing)
        if os.geteuid() != 0:
            print("shoal sandbox needs root: it creates network namespaces", file=sys.stderr)
            return 1
        return _run(args)
    except ClusterError as error:
        print(f"shoal sandbox: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("shoal sandbox: interrupted", file=sys.stderr)
        return 130


def _run(args: argparse.Namespace) -> int:
    registry = Registry(args.dir.absolute())
    lifecycle = Lifecycle(registry, _say)
    match args.sandbox_verb:
        case "up":
            return _up(lifecycle, args)
        case "down":
            if not lifecycle.down(args.name):
                _say(f"there is no sandbox {args.name}")
        case "ls":
            return _ls(lifecycle, registry, args)
        case "exec":
            _exec(registry, args)
        case _:
            _change_host(lifecycle, args)
    return 0


def _change_host(lifecycle: Lifecycle, args: argparse.Namespace) -> None:
    match args.sandbox_verb:
        case "stop":
            lifecycle.stop(args.name, args.host)
        case "start":
            lifecycle.start(args.name, args.host)
        case "reboot":
            lifecycle.reboot(args.name, args.host, stays_off=args.stay_off)
        case "kill":
            lifecycle.kill(args.name, args.host, args.what)
        case "link":
            _link(lifecycle, args)
        case _:
            raise InvalidArgument(f"shoal sandbox has no command {args.sandbox_verb}")


def _link(lifecycle: Lifecycle, args: argparse.Namespace) -> None:
    if args.action == "loss":
        lifecycle.lose_packets(args.name, args.host, _percent(args.peer or ""))
    else:
        lifecycle.link(args.name, args.host, args.action, args.peer)


def _percent(text: str) -> float:
    number = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)%?", text)
    if number is None or float(number[1]) > 100:
        raise InvalidArgument("`link HOST loss PERCENT` takes 0 to 100, such as 3 or 1.5%")
    return float(number[1])


def _say(sentence: str) -> None:
    print(sentence, file=sys.stderr, flush=True)


def _up(lifecycle: Lifecycle, args: argparse.Namespace) -> int:
    names = {name.strip().lower() for given in args.behind_nat for name in given.split(",")}
    layout = Layout(
        managers=args.managers,
        workers=args.workers,
        uplink=args.uplink,
        mesh=args.mesh or bool(names),
        behind_nat=tuple(sorted(names)),
    )
    plan = lifecycle.up(args.name, layout, bare=args.bare)
    if args.json:
        _print_json(lifecycle, plan.hosts)
    else:
        _say(f"try: export DOCKER_HOST={plan.hosts[0].docker_host}")
    return 0


def _print_json(lifecycle: Lifecycle, hosts: list[HostPlan]) -> None:
    print(json.dumps({"hosts": [lifecycle.show(host) for host in hosts]}, indent=2))


def _ls(lifecycle: Lifecycle, registry: Registry, args: argparse.Namespace) -> int:
    if args.name is not None:
        check_name(args.name)
    plans = registry.list() if args.name is None else [registry.get(args.name)]
    if args.json:
        _print_json(lifecycle, [host for plan in plans for host in plan.hosts])
        return 0
    rows = [_row(lifecycle, plan, host) for plan in plans for host in plan.hosts]
    print_table(("SANDBOX", "HOST", "ROLE", "ADDRESS", "STATE", "DOCKER_HOST"), rows)
    return 0


def _row(
    lifecycle: Lifecycle, plan: SandboxPlan, host: HostPlan
) -> tuple[str, str, str, str, str, str]:
    state = lifecycle.state(plan, host)
    return (plan.name, host.name, host.role, host.shown_address, state, host.docker_host)


def _exec(registry: Registry, args: argparse.Namespace) -> NoReturn:
    if not args.command:
        raise InvalidArgument("exec HOST -- CMD needs a command")
    boot.run_inside(registry.get(args.name).host(args.host), args.command)
