"""`shoal deploy` starts without the work that it does not need."""

import json
import subprocess
import sys

_DEPLOY = """
import gc, json, sys
from shoal.cli.__main__ import main

collections = []
gc.collect()
gc.callbacks.append(lambda *_: collections.append(gc.get_freeze_count()))
sys.argv[1:] = "deploy", "--help"
try:
    main()
except SystemExit:
    from shoal.cli.apps.progress.display import open_display

    with open_display("Deploying", "auto") as display:
        display.note("a notice")
    print(json.dumps([gc.isenabled(), collections.count(0), "rich" in sys.modules]))
"""


def test_deploy_collects_no_garbage_while_importing_and_needs_no_rich_in_a_pipe() -> None:
    done = subprocess.run([sys.executable, "-c", _DEPLOY], check=True, capture_output=True)
    assert json.loads(done.stdout.splitlines()[-1]) == [True, 0, False]
