"""The commands that log entries carry, and how each one changes the store. ``table`` lists them all."""
