"""`python -m tests.simulation.releases SEED...`: run seeds and print their traces."""

from tests.simulation.releases.world import simulate
from tests.simulation.traces import print_traces

print_traces(simulate)
