"""`shoal node label`: lists, sets and removes the labels that placement constraints use."""

import argparse
from collections.abc import Mapping, Sequence
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.cluster.nodes import Node, inspect_node, list_nodes, set_labels
from shoal.cli.confirmation import add_yes_argument, confirm_warnings
from shoal.cli.consent import asking_again, confirming
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.error_text import printable
from shoal.model.api.hosts import LabelForecast, NodeLabels
from shoal.model.api.routes.shoal_routes import NODE_LABEL_FORECAST
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import with_suggestion
from shoal.model.ingress.floating_ip import FLOATING_LABELS


def add_commands(commands: Subcommands) -> None:
    text = "list, set or remove the labels of nodes, which placement constraints use"
    parser = add_command(commands, "label", text)
    parser.add_argument(
        "node", nargs="?", metavar="NODE", help="node name or ID (default: list those of all)"
    )
    parser.add_argument("labels", nargs="*", metavar="KEY=VALUE", help="a label to set")
    parser.add_argument(
        "--rm",
        "--remove",
        dest="removed",
        action="append",
        default=[],
        metavar="KEY",
        help="remove this label; can be repeated",
    )
    add_json_argument(parser, "print the labels as JSON")
    add_yes_argument(parser)
    set_action(parser, _label)


async def _label(client: Client, arguments: argparse.Namespace) -> int:
    wanted = _parse(arguments.labels, arguments.removed)
    if arguments.node is None:
        if arguments.removed:
            raise InvalidArgument("name the node: shoal node label NODE --rm KEY")
        _print(await list_nodes(client), as_json=arguments.json)
        return 0
    if "=" in arguments.node:
        raise InvalidArgument("name the node first: shoal node label NODE KEY=VALUE")
    node = await inspect_node(client, arguments.node)
    own = node.spec.labels
    if missing := [key for key in arguments.removed if key not in own]:
        known = ", ".join(sorted(own)) or "none"
        sentence = f"{node.name} has no label {missing[0]!r}; it has {known}"
        raise InvalidArgument(printable(with_suggestion(sentence, missing[0], own)))
    labels = {key: own[key] for key in own if key not in arguments.removed} | wanted
    if labels != own:
        await asking_again(partial(_change, client, node, labels, yes=arguments.yes))
        node = await inspect_node(client, node.id)
    _print([node], as_json=arguments.json)
    return 0


def _parse(texts: Sequence[str], removed: Sequence[str]) -> dict[str, str]:
    labels = {}
    for text in texts:
        key, equals, value = (part.strip() for part in text.partition("="))
        if not (key and equals):
            raise InvalidArgument(
                f"{text!r} is not KEY=VALUE. To remove a label, write --rm KEY"
            )
        if value.startswith("=") or key.endswith("!") or key.lower().startswith("node.labels."):
            raise InvalidArgument(
                f"{text!r} is written like a constraint. For node.labels.disk==ssd, the label"
                " is disk=ssd"
            )
        if key in removed:
            raise InvalidArgument(f"the label {key!r} is both set and removed")
        labels[key] = value
    if own := [key for key in (*labels, *removed) if key in FLOATING_LABELS]:
        raise InvalidArgument(
            f"Shoal maintains the label {own[0]}, and would undo this change. To choose the"
            " nodes that can hold the floating IP, give them a label of your own and run"
            " `shoal ingress on --node-label KEY=VALUE`"
        )
    return labels


async def _change(client: Client, node: Node, labels: Mapping[str, str], *, yes: bool) -> None:
    path, body = NODE_LABEL_FORECAST.path(id=node.id), NodeLabels(labels=labels)
    forecast = await client.call("POST", path, LabelForecast, body=body)
    await confirm_warnings(forecast.warnings, "change the labels", is_confirmed=yes)
    await set_labels(client, node, labels, confirming(() if yes else forecast.confirmations))


def _print(nodes: Sequence[Node], *, as_json: bool) -> None:
    nodes = sorted(nodes, key=lambda node: (node.name, node.id))
    if as_json:
        listed = [{"ID": n.id, "Name": n.name, "Labels": n.spec.labels} for n in nodes]
        print_json(listed)
    else:
        print_table(("NODE", "LABELS"), ((n.name, listed_labels(n.spec.labels)) for n in nodes))


def listed_labels(labels: Mapping[str, str]) -> str:
    return printable(", ".join(map("=".join, sorted(labels.items())))) or "-"
