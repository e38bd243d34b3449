"""Run with a release's Python: decodes the problems on stdin, and prints their IDs."""

import sys

import msgspec

from shoal.model.api.problems import Problem

if __name__ == "__main__":
    for problem in msgspec.json.decode(sys.stdin.buffer.read(), type=list[Problem]):
        sys.stdout.write(f"{problem.id}\n")
