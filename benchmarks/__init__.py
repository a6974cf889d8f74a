"""Benchmarks that compare kvnode with etcd and Consul on one machine under the same load.

`make bench` runs `benchmarks/run.py`. It starts a three-node cluster of each installed system, all on
loopback and on one file system, and loads them one at a time with `wrk`, which replays the same keys
and values. `docs/reference/benchmarks.md` explains how to run it and read the results. This text is for
maintainers.

Terms:

- *system*: kvnode, etcd or Consul. A *cluster* is three node processes of one system.
- *workload*: `put` or `get`.
- *target*: `leader` (all connections go to the leader) or `any` (they are spread over the three nodes).
- *cell*: a combination of workload, target and number of connections.
- *measurement*: one wrk run of one cell on one system.
- *round*: one measurement of a cell on each system, back to back.
- *tag*: the first twelve characters of a value, which identify the measurement that wrote it.
- *proof*: a string that a successful response must contain.
- *void*: a measurement that had an error or lost a write. It is reported, but excluded from the medians.

Invariants:

- Only one system is under load at a time. The systems alternate within each round, so a temporary slowdown
  of the machine affects all of them. Ratios are computed per round and then summarized.
- Every system gets the same keys, values, key order and number of keep-alive connections. Reads are
  linearizable by default. Each system keeps its default durability: all three sync before they acknowledge.
- Results are verified. The warm-up checks every response, each measurement checks the mean response size,
  and all keys are read back after a put workload.
- Every wait has a deadline, and every child process is stopped by its PID on every exit path.

No system is tuned, because most users run the defaults. The client runs on the same machine as the
servers. etcd is accessed through its JSON gateway instead of gRPC, so that one HTTP client can drive
all systems.
"""
