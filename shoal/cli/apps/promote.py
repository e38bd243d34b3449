"""`shoal promote`: releases the version of a canary or preview to all visitors."""

import argparse
from functools import partial

from shoal.cli.apps.canary_decision import add_decision_arguments, decide
from shoal.cli.client.command import run_with_client
from shoal.model.api.shoal_routes import CANARY_PROMOTE

add_arguments = add_decision_arguments


def run(arguments: argparse.Namespace) -> int:
    return run_with_client(arguments, partial(decide, CANARY_PROMOTE))
