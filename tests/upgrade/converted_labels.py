"""Run with the Python of 0.2.0: converts the document on stdin and prints service labels."""

import importlib
import json
import sys

if __name__ == "__main__":
    conversion = importlib.import_module("manager.compose.conversion")
    app = conversion.convert("shop", json.load(sys.stdin), {}, {})
    json.dump({name: service.spec.labels for name, service in app.services.items()}, sys.stdout)
