"""Plans imports, copies, moves, undos and rollbacks.

Each follows one sequence: read (``sources``), exclude (``exclusions``), compare (``differences``), collect
doubts, and write (``applying``, or ``promoting`` for a ``saved`` plan). A doubt stops it before the first
write, unless the caller insists. ``planner`` plans new states, and ``reverting`` earlier ones.
"""
