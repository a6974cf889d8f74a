"""The terminal side of ``kvnode bench``: its progress, its signals and its printed results."""
