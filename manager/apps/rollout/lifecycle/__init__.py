"""The parts of a start, restart or stop: its entry in the record, its writes, its check."""
