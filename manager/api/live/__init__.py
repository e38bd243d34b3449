"""The routes that the dashboard reads: live state, problems, inventory and drain forecasts."""
