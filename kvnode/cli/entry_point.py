"""Interprets the command of a container, which may have been written for kvnode's image or Consul's."""

import os
import shutil


def program_of(entry_point: str, words: list[str]) -> tuple[str, list[str]]:
    """Return the name under which the command runs, and its arguments.

    kvnode's commands take precedence over Consul's, and both over the programs of the image, such as
    ``sh``. Such a program replaces this process.
    """
    first = words[0] if words else ""
    if os.path.basename(first) in ("consul", "kvnode"):
        return os.path.basename(first), words[1:]
    if first in ("agent", "kv", "version"):  # these start without the slow imports below
        return entry_point, words
    from kvnode.cli.consul.main import is_consul_command
    from kvnode.cli.loader import is_command

    if is_command(first):
        return entry_point, words
    if is_consul_command(first):
        return "consul", words
    if shutil.which(first):
        os.execvp(first, words)
    return entry_point, words
