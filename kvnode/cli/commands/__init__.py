"""One module for each command or group of commands. ``kvnode.cli.loader`` imports them on demand."""
