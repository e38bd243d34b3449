"""Turns logs off; a simulation's trace records the events instead."""

import logging

import structlog


def quiet() -> None:
    """Drop all log lines as cheaply as possible."""
    structlog.configure(
        wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL),
        cache_logger_on_first_use=False,
    )
