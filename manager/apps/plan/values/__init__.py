"""Finds the deploys that would run with other values than their owner means."""
