"""Commands that reach into an app's tasks: `exec`, `forward`, `logs` and `run`."""
