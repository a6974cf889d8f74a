"""Supports the commands that read, compare or change many keys.

- ``bulk``, ``copying`` and ``deletion`` change keys. ``effects`` reports what a write changed or would
  change, and ``undo_hint`` builds the command that undoes it.
- ``sources`` and ``file_items`` read the sets of keys that commands compare, and ``moments`` parses indexes
  and times.
- ``masking`` keeps sensitive values out of what is displayed.
- ``plans`` prints and applies the differences, ``line_diff`` compares values, and ``tree`` draws keys.
"""
