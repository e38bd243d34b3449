"""Resource usage of this host and its containers.

`meter` reads all counters. `recorder` stores a day of them in the `chart_file`; `samples` and
`exposition` export them to Prometheus, also through the `listener`. `recent_activity` covers
the last seconds, for the dashboard and alerts.
"""
