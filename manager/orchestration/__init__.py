"""The leader's control loop and the pure deciders that it runs.

`services`, `restarts`, `updates` and `nodes` are what Swarm calls the orchestrators, and
`tasks` has what they share. `control_loop.table` lists which events call which decider.
Design: docs/design/control-loop.md, docs/design/scheduler.md#rolling-updates.
"""
