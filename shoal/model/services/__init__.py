"""Settings and rules of services and their tasks, beyond the fields of their specs."""
