"""DNS messages, and the answers that containers get from the names on their networks."""
