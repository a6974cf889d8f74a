"""Saved results replace only the generated part of the benchmark page."""

import json

from benchmarks.fixed_rate_tables import TABLES
from benchmarks.report import BEGIN, END, PAGE, markdown, write_page
from benchmarks.stats import Cell, Measurement, Sample


def results_of(**fields):
    facts = dict.fromkeys(("cores", "processor", "kernel", "python", "commit", "file_system"), "?")
    facts |= {"versions": {"kvnode": "1", "etcd": "3", "consul": "2"}, "fdatasync_ms": {"p50": 0.1}}
    results = {"arguments": "", "rounds": 1, "facts": facts, "samples": [], "failures": []}
    results |= {"seconds": 1, "fleet_seconds": 1, "latency_seconds": 1}
    return json.loads(json.dumps(results | fields))


def measurement(suite, load, system, value, number=0):
    figures = {row.figure: value for row in TABLES[suite].rows} | {"other_cores": 0}
    return Measurement(suite, load, system, number, figures)._asdict()


def test_page_gets_tables_failures_and_a_plot(tmp_path):
    samples = [
        Sample(Cell("keys", "put", 32), system, 0, per_s, 1.5, 9.0, cpu_us, 10, 0.1)._asdict()
        for system, per_s, cpu_us in (("kvnode", 2500, 300), ("etcd", 5000, 150))
    ]
    results = results_of(samples=samples, failures=["consul did not start"])
    page, original = tmp_path / "page.md", PAGE.read_text()
    page.write_text(original)
    write_page(results, page)
    text = page.read_text()
    assert text.startswith(original.partition(BEGIN)[0])
    assert text.endswith(original.partition(END)[2])
    assert "| Put, 32 in flight | **0.50** (0.50-0.50) | 2,500 / 5,000 | 300 / 150 |" in text
    assert original[original.index("### Everyday") :] in text  # this suite was not measured
    assert text.count("### Puts") == 1
    assert "- consul did not start" in text
    assert "0.50 x etcd" in (tmp_path / "page.svg").read_text()


def test_fixed_rate_run_comes_first_and_leaves_the_throughput_results_alone(tmp_path):
    page, image, original = tmp_path / "page.md", tmp_path / "page.svg", PAGE.read_text()
    page.write_text(original)
    image.write_text("the earlier plot")
    measurements = [measurement("fleet", "7 applications", "kvnode", 2)]
    write_page(results_of(measurements=measurements, arguments="--suites fleet"), page)
    new, heading, rest = page.read_text().partition("### Peak throughput")
    assert rest == original.partition(heading)[2]
    assert new.partition(BEGIN)[2].startswith(f"\n\n### {TABLES['fleet'].title}\n")
    assert 'Measured at commit ? with `make bench BENCH_ARGS="--suites fleet"`: kvnode 1.' in new
    assert image.read_text() == "the earlier plot"


def test_throughput_run_leaves_the_fixed_rate_results_alone():
    earlier = markdown(results_of(measurements=[measurement("latency", "50/s", "kvnode", 2)]))
    sample = Sample(Cell("keys", "put", 32), "kvnode", 0, 1, 1, 1, 1, 1, 0)._asdict()
    text = markdown(results_of(samples=[sample], arguments="--suites keys"), earlier=earlier)
    assert text.startswith(f"{earlier}\n\n### Peak throughput")


def test_cost_ratio_is_consul_divided_by_kvnode_within_rounds():
    rounds = [{"kvnode": 2, "consul": 6}, {"kvnode": 4, "consul": 8}]
    measurements = [
        measurement("latency", "50/s", system, value, number)
        for number, values in enumerate(rounds)
        for system, value in values.items()
    ]
    text = markdown(results_of(measurements=measurements))
    assert "| Reads, p50 ms | 3.0 / 7.0, **2.50** (2.00-3.00) |" in text


def test_zero_and_void_figures_have_no_ratio_and_the_failure_is_listed_with_its_table():
    measurements = [
        measurement("fleet", "1 applications", "kvnode", 0),
        measurement("fleet", "1 applications", "consul", 5),
        measurement("fleet", "2 applications", "kvnode", 300),
        measurement("fleet-address", "2 applications", "kvnode", 1),
    ]
    failure = "fleet, 2 applications, consul: no response"
    text = markdown(results_of(measurements=measurements, failures=[failure]))
    direct, _, through_address = text.partition(TABLES["fleet-address"].title)
    assert "| Written at rest, KiB/s | 0.0 / 5.0 | 300 / - |" in direct
    assert f"- {failure}" in direct
    assert failure not in through_address


def test_machine_is_described_once_and_survives_a_run_on_another():
    both = [measurement(suite, "1", "kvnode", 2) for suite in ("fleet", "latency")]
    earlier = markdown(results_of(measurements=both))
    assert earlier.count("The machine has") == 1
    other = results_of(measurements=both[:1])
    other["facts"]["cores"] = 64
    text = markdown(other, earlier=earlier)
    assert text.index("has 64 cores") < text.index("has ? cores")
