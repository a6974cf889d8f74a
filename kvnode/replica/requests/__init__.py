"""Requests: how they come in, where they wait, and the one hop to the leader.

- ``intake``: takes writes and reads in. ``dispatcher``: hands them on each turn: to the Raft core, or to the
  leader.
- ``pending``: all requests that have no answer yet, wherever they are; bounded together.
- ``forwarding``: both ends of the hop from a follower to the leader.
- ``service``: what peers may ask of this node, and who may ask for it; the parts answer.

What always holds: each request is answered once, and an error says whether it may have taken effect (RC-58).
A request is forwarded once (RC-59), and tried again inside only when it was certainly not appended.
"""
