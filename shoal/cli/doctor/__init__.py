"""`shoal doctor`: reports what is wrong with this host for Shoal, and how to repair it.

Each check inspects one thing and returns findings. To add one, write a function and list it in
`checks.CHECKS`. A check's module separates I/O from evaluating the result, which is pure and
tested. Nothing on the host is changed: probes run in temporary namespaces, and the self-test
removes its container. `command` runs the checks.
"""
