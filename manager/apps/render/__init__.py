"""Turns an `AppState` into service specs."""
