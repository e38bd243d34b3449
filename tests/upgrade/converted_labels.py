"""Run with a release's Python: converts the document on stdin and prints service labels."""

import json
import sys

from manager.apps.compose import conversion

if __name__ == "__main__":
    app = conversion.convert("shop", json.load(sys.stdin), {}, {})
    json.dump({name: service.spec.labels for name, service in app.services.items()}, sys.stdout)
