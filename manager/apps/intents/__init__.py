"""What each command asks for, and the `AppState` that follows from it."""
