"""Searches the logs of many tasks, in a child process for each request.

A regular expression can run indefinitely while holding the GIL. So the agent only runs `child`,
which starts `program`. That reads the logs (`task_log`), selects lines (`line_filter`,
`levels`, `traces`) and merges them (`pages`).
"""
