"""Run one benchmark, and print its result as a JSON object.

`scripts/bench NAME --help` describes a benchmark's method and options. A benchmark needs root
and `scripts/install --dev`. Its hosts are a sandbox, which is removed at the end. They share
this machine's cores and disk, so most results include a ratio to a baseline of the same run.

Unless a benchmark says otherwise, settings are the defaults, the nodes reach each other without
the mesh and without delay, and they already have the images, whose programs start at once.

Where a benchmark takes them, `--swarm` adds Docker Engine 28 or newer, which is fetched on
first use, and `--commit` adds an earlier Shoal. With a ratio below 1, this checkout needs less.
"""
