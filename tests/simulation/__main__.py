"""`python -m tests.simulation SEED...`: run seeds and print their complete traces."""

from tests.simulation.traces import print_traces
from tests.simulation.world import simulate

print_traces(simulate)
