"""Sends container logs to the log server that the container's log driver names.

`line_parts` splits lines that are too long, `formats` converts them to messages, `connection`
sends these, and `forwarder` follows the log of one container on the host. Started by the engine
for each container with such a driver.
"""
