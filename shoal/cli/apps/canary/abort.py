"""`shoal abort`: removes a canary or preview; the old version keeps running."""

import argparse

from shoal.cli.apps.canary.decision import add_decision_arguments
from shoal.model.api.routes.shoal_routes import CANARY_ABORT


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_decision_arguments(parser, CANARY_ABORT)
