"""Plans a change of an app as add, switch, remove, and forecasts the downtime that remains."""
