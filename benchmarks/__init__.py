"""Benchmarks that compare kvnode with etcd and Consul on one machine under the same load.

`docs/reference/benchmarks.md` describes the method and lists the scripts. `make bench` runs `run.py`:

- `systems.py` starts three-node clusters, using `processes.py`.
- `loads.py` defines the data and the requests.
- `rounds.py` measures throughput, with `wrk.py` and `watchers.py` for HTTP, and `grpc_client.py` for etcd.
- `fixed_rate.py` runs the suites with a fixed load: `fleet.py` with `application.py`, and `latency.py`
  with `background.py`.
- `operations.py` times commands on many objects, with `lone_nodes.py` and `plain_programs.py`.
- `report.py` turns the saved results into tables and a plot, using `stats.py`, `fixed_rate_tables.py`
  and `plot.py`.

It then runs `storms.py`, which times a bystander while another client overloads the cluster.

Terms:

- *load*: one kind of request, such as `put` or `renew`, or a mix of several.
- *suite*: a list of loads, which becomes one table.
- *cell*: a row of a throughput table: a load and a number of connections.
- *round*: one measurement of a cell on each system, back to back.
- *proof*: a string that every successful response contains.
- *void*: a measurement with an error. It is reported, but excluded from the results.

Every wait has a deadline, and every child process is stopped by its PID on every exit path.
"""
