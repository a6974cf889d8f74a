"""Reads the states that an undo, a rollback or an import compares.

``sources`` reads a prefix and determines whether it is complete. ``reverting`` builds the plan of an undo or
a rollback from the log of writes.
"""
