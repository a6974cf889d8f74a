#!/bin/sh
# Runs the long tests for `make test`. The tests with real processes spend much of their time waiting, so the
# simulation tests run concurrently at low priority. Arguments are passed to both pytest runs.
set -u
bin=.venv/bin
log=.cache/simulation.log

# Collecting other directories would cost each worker many seconds. tests/test_conventions.py checks that all
# simulation tests are in this one.
# The simulator allocates constantly, and runs about 8% faster on huge pages.
PYTHONMALLOC=malloc GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=16777216 \
    nice -n 19 "$bin/pytest" -q -n auto --dist worksteal -m simulation -o testpaths=tests/simulation \
    --durations 20 "$@" >"$log" 2>&1 &
simulation=$!
trap 'kill "$simulation"; exit 130' INT TERM

"$bin/pytest" -q -n 3 --dist loadfile --no-loadscope-reorder -m "(slow or chaos) and not simulation" \
    --durations 20 "$@"
processes=$?

wait "$simulation"
simulation=$?
cat "$log"
[ "$processes" = 0 ] && [ "$simulation" = 0 ]
