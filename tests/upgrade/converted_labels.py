"""Run with a release's Python: converts the document on stdin and prints service labels."""

import importlib
import json
import sys

import shoal

if __name__ == "__main__":
    package = "manager" if shoal.__version__ == "0.2.0" else "manager.apps"
    conversion = importlib.import_module(f"{package}.compose.conversion")
    app = conversion.convert("shop", json.load(sys.stdin), {}, {})
    json.dump({name: service.spec.labels for name, service in app.services.items()}, sys.stdout)
