"""The routes behind the dashboard: problems, live state, forecasts, inventory and edits."""
