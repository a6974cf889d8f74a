"""The byte formats of the store's keys, records and results, and the valid ranges of command fields."""
