"""Splits long work into steps, and limits how much of it runs in one event-loop iteration."""
