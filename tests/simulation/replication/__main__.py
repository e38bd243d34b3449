"""`python -m tests.simulation.replication SEED...`: run seeds and print their traces."""

from tests.simulation.replication.world import simulate
from tests.simulation.traces import print_traces

print_traces(simulate)
