"""`shoal promote`: releases the version of a canary or preview to all visitors."""

import argparse

from shoal.cli.apps.canary.decision import add_decision_arguments
from shoal.model.api.routes.shoal_routes import CANARY_PROMOTE


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_decision_arguments(parser, CANARY_PROMOTE)
