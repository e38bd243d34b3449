"""What this host and its containers use.

`meter` reads all counters. `recorder` keeps a day of them in the `chart_file`; `samples` and
`exposition` show them to Prometheus, also at the address of the `listener`.
`recent_activity` has the last seconds, for the dashboard and alerts.
"""
