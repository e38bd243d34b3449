"""The history of the runs of apps' jobs, which outlasts their tasks. Pure."""
