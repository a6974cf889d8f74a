"""Saved results replace only the generated part of the benchmark page."""

import json

from benchmarks.report import BEGIN, END, PAGE, write_page
from benchmarks.stats import Cell, Sample


def test_page_gets_tables_failures_and_a_plot(tmp_path):
    samples = [
        Sample(Cell("keys", "put", 32), system, 0, per_s, 1.5, 9.0, cpu_us, 10, 0.1)._asdict()
        for system, per_s, cpu_us in (("kvnode", 2500, 300), ("etcd", 5000, 150))
    ]
    facts = dict.fromkeys(("cores", "processor", "kernel", "python", "commit", "file_system"), "?")
    facts |= {"versions": {"etcd": "3"}, "fdatasync_ms": {"p50": 0.1}}
    results = {"arguments": "", "rounds": 1, "seconds": 1, "facts": facts, "samples": samples}
    results["failures"] = ["consul did not start"]
    page, original = tmp_path / "page.md", PAGE.read_text()
    page.write_text(original)
    write_page(json.loads(json.dumps(results)), page)
    text = page.read_text()
    assert text.startswith(original.partition(BEGIN)[0])
    assert text.endswith(original.partition(END)[2])
    assert "| Put, 32 in flight | **0.50** (0.50-0.50) | 2,500 / 5,000 | 300 / 150 |" in text
    assert original[original.index("### Everyday") :] in text  # this suite was not measured
    assert text.count("### Puts") == 1
    assert "- consul did not start" in text
    assert "0.50 x etcd" in (tmp_path / "page.svg").read_text()
