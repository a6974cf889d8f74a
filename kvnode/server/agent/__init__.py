"""The process of one node: builds every component, starts them in order and stops them in reverse.

``main`` starts the process, ``agent`` wires the components together, and ``process`` handles signals
and fatal errors. ``settings`` derives the values that depend on the machine. ``reload`` applies changed
settings, and ``rejected_files`` reports those with which the node could not start again. The other modules
take no part in consensus:
``startup`` before the node serves, ``tasks`` and ``checks`` while it runs, and ``failure`` afterwards.

Each component receives its dependencies through its constructor, and none of them imports ``agent``.
"""
