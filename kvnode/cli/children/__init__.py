"""Starts and supervises child processes: users' commands, and the nodes of local clusters."""
