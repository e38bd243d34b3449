"""The scheduler: decides which node a task runs on. Pure. Design: docs/design/scheduler.md."""
