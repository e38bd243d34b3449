"""`python -m tests.simulation.renames SEED...`: run seeds and print their traces."""

from tests.simulation.renames.world import simulate
from tests.simulation.traces import print_traces

print_traces(simulate)
