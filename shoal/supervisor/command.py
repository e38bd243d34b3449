"""The command `shoal host` and its flags. `shoal.cli.__main__` imports it by name."""

import argparse
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, override

from shoal.common.clock import monotonic
from shoal.common.cluster.release_check import check_release
from shoal.common.host.config import DEFAULT_FILE, HostConfig, load_config, setting_descriptions
from shoal.common.host.release_files import REFUSED_STATUS
from shoal.common.log import set_up_logging
from shoal.model.errors import FailedPrecondition
from shoal.supervisor.processes import Programs
from shoal.supervisor.run import run_supervisor
from shoal.supervisor.state_disk import wait_for_state_disk

_START_SECONDS = 60.0
_MARKDOWN_LINK = re.compile(r"\[([^]]+)\]\([^)]+\)")


class _PairAction(argparse.Action):
    """Collects a repeatable `KEY=VALUE` flag into a dict."""

    @override
    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,
    ) -> None:
        key, equals, value = str(values).partition("=")
        if not equals:
            parser.error(f"{option_string}: {values} is not {self.metavar}")
        former = getattr(namespace, self.dest) or {}
        setattr(namespace, self.dest, {**former, key: value})


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags; each has the name of its setting in `HostConfig`."""
    parser.add_argument("--config", type=Path, metavar="FILE", help=f"TOML; {DEFAULT_FILE}")
    descriptions = setting_descriptions()

    def add(*flags: str, **options: Any) -> None:
        action = parser.add_argument(*flags, **options)
        action.help = _help(action.dest, descriptions.get(action.dest, ""))

    add("--state", metavar="DIR")
    add("--run", metavar="DIR")
    add("--address", metavar="ADDR")
    add("--local-address", metavar="ADDR")
    add("--hostname", metavar="NAME")
    add("--instance", metavar="PREFIX")
    add("--data-path-address", metavar="ADDR")
    add("--mtu", type=int, metavar="BYTES")
    add("--filter-forwarding", action=argparse.BooleanOptionalAction)
    add("--etcd", metavar="FILE")
    add("--labels", action="append", metavar="NAME=VALUE")
    add("--generic-resources", action="append", metavar="KIND=VALUE")
    add("--reclaim-images-at", type=int, metavar="PERCENT")
    add("--log-max-size", metavar="SIZE")
    add("--insecure-registries", action="append", metavar="HOST[:PORT]")
    add("--registry-mirrors", action="append", metavar="URL")
    add("--credential-helpers", action=_PairAction, metavar="REGISTRY=NAME")
    add("--signature-policy", metavar="FILE")
    add("--store-quota", metavar="SIZE")
    add("--default-runtime", metavar="PROGRAM")
    add("-H", "--hosts", action="append", metavar="tcp://ADDR:PORT")
    add("--metrics-address", metavar="ADDR:PORT")
    for flag in ("--tlscacert", "--tlscert", "--tlskey"):
        add(flag, metavar="FILE")
    add("--tlsverify", action=argparse.BooleanOptionalAction)
    for flag in ("--port", "--join-port", "--etcd-port", "--agent-port", "--vxlan-port"):
        add(flag, type=int, metavar="PORT")


def _help(setting: str, description: str) -> str:
    """Return the first sentence of a setting's description as plain text, with its default."""
    sentence = _MARKDOWN_LINK.sub(r"\1", description).partition(". ")[0].removesuffix(".")
    text = (sentence[:1].lower() + sentence[1:]).replace("%", "%%")
    default = getattr(HostConfig(), setting)
    return f"{text} (default: {default})" if default and default is not True else text


def run(arguments: argparse.Namespace) -> int:
    """Run the supervisor until a signal stops it."""
    environment, began = dict(os.environ), monotonic()  # `Systemd` removes its variables
    try:
        return _run(vars(arguments))
    except Exception as error:
        if monotonic() - began < _START_SECONDS:
            from shoal.failed_start import answer_waiting_clients

            answer_waiting_clients(error, environment)
        raise


def _run(flags: dict[str, Any]) -> int:
    config = load_config(flags.pop("config"), flags)
    set_up_logging("host")
    wait_for_state_disk(Path(config.state))
    try:
        check_release(config)
    except FailedPrecondition as error:
        sys.stderr.write(f"shoal: {error}\n")
        return REFUSED_STATUS
    run_supervisor(config, Programs())
    return 0
