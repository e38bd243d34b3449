"""The records and wording of problems that both hosts and managers report. Pure."""
