#!/bin/sh
# The tests that take long, for `make test`: those with real processes, which wait much of their time, and
# the simulator in the processor time that they leave. Arguments go to both runs of pytest.
set -u
bin=.venv/bin
log=.cache/simulation.log

# All of them are in one folder (tests/test_conventions.py): reading the others takes each worker many seconds.
nice -n 19 "$bin/pytest" -q -n auto --dist worksteal -m simulation -o testpaths=tests/simulation \
    --durations 20 "$@" >"$log" 2>&1 &
simulation=$!
trap 'kill "$simulation"; exit 130' INT TERM

"$bin/pytest" -q -n 2 --dist loadfile --no-loadscope-reorder -m "(slow or chaos) and not simulation" \
    --durations 20 "$@"
processes=$?

wait "$simulation"
simulation=$?
cat "$log"
[ "$processes" = 0 ] && [ "$simulation" = 0 ]
