"""Measure `shoal cp` with a number of small files, and with ten times as many.

For each direction, `memory_ratio` divides the peak memory for the larger copy by that for the
smaller one, in the command and in the node's copy program. `cpu_ratio` divides their processor
time for the larger copy by that of GNU tar, which packs and unpacks the same files.
"""
