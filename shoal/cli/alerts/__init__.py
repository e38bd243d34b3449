"""The verb that configures, lists and silences alerts."""
