"""The functions and the Jinja2 features of templates."""

import asyncio
import signal
from contextlib import aclosing
from pathlib import Path
from unittest import mock

import jinja2
import pytest

from kvnode.cli.watching import key_watcher
from kvnode.cli.watching.templates import render_template
from kvnode.client import KvnodeClient
from tests.cli.shared_nodes import Run


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{% set c = keys('t/') %}{{ c.items }} {{ c.items() | length }}", "5 1"),
        (
            "{% set c = keys('t/') %}{{ c.values | d(0) }}{{ c['keys'] | d(1) }}{{ c.get('a', 2) }}",
            "012",
        ),
        ("{{ keys('t/') | map('upper') | sort | first }}", "ITEMS"),
        ("{{ key(404, 'none') }}", "none"),
        ("{% import 'macros' as m %}{{ m.show() }}", "5"),
        ("a{% include 'none' ignore missing %}b", "ab"),
    ],
)
def test_template_is_rendered(run: Run, tmp_path: Path, template: str, expected: str) -> None:
    run("kv", "put", "t/items", "5")
    (tmp_path / "macros").write_text("{% macro show() %}{{ key('t/items') }}{% endmacro %}")
    (tmp_path / "a.j2").write_text(template)
    assert run("render", str(tmp_path / "a.j2")).stdout == expected


async def test_service_changes_and_sighup_wake_the_watcher(
    cluster_of_one: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_watcher, "SETTLE_S", 0.01)
    template = tmp_path / "a.j2"
    template.write_text(
        "{% for s in service('v2.tpl') %}{{ s.address }}:{{ s.port }}{% endfor %}"
        "/{{ service('tpl', passing=false) | length }}/{{ service('tpl', tag='v1') | length }}"
    )
    async with (
        KvnodeClient(cluster_of_one) as kv,
        aclosing(key_watcher.KeyWatcher(kv, lasting=True)) as watcher,
    ):
        await kv.register_service("tpl", address="a", port=80, tags=["v2"], checks=[{"TTL": "1h"}])
        try:
            assert await render_template(template, watcher) == "/1/0"
            await kv.update_check("service:tpl")
            while await render_template(template, watcher) != "a:80/1/0":
                await watcher.changed()
            watcher.handle_signals()
            signal.raise_signal(signal.SIGHUP)
            await watcher.changed()
        finally:
            asyncio.get_running_loop().remove_signal_handler(signal.SIGHUP)
            await kv.deregister_service("tpl")


async def test_template_runs_once_and_a_change_costs_one_query_and_one_check(
    cluster_of_one: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_watcher, "SETTLE_S", 0.01)
    template = tmp_path / "a.j2"
    template.write_text("{% for n in range(20) %}{{ key('many/%d' % n) }}{% endfor %}")
    async with (
        KvnodeClient(cluster_of_one) as writer,
        KvnodeClient(cluster_of_one) as kv,
        aclosing(key_watcher.KeyWatcher(kv, lasting=True)) as watcher,
    ):
        for number in range(20):
            await writer.put(f"many/{number}", ".")
        monkeypatch.setattr(watcher, "read", read := mock.Mock(wraps=watcher.read))
        monkeypatch.setattr(kv.requester, "request", sent := mock.Mock(wraps=kv.requester.request))
        assert await render_template(template, watcher) == "." * 20
        assert (read.call_count, sent.call_count) == (20, 21)
        for changes, value in enumerate("abc", 1):
            await writer.put("many/0", value)
            await watcher.changed()
            assert await render_template(template, watcher) == value + "." * 19
            assert sent.call_count == 21 + 20 + 2 * changes


async def test_only_the_current_lookups_are_watched_and_only_an_edit_compiles(
    cluster_of_one: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_watcher, "SETTLE_S", 0.01)
    (template := tmp_path / "a.j2").write_text("{{ keys(key('release') ~ '/').v }}")
    async with (
        KvnodeClient(cluster_of_one) as kv,
        aclosing(key_watcher.KeyWatcher(kv, lasting=True)) as watcher,
    ):
        with mock.patch.object(
            jinja2.Environment, "compile", autospec=True, side_effect=jinja2.Environment.compile
        ) as compiled:
            for number, release in enumerate("abca"):
                await kv.put(f"{release}/v", str(number))
                await kv.put("release", release)
                if number:
                    await watcher.changed()
                assert await render_template(template, watcher) == str(number)
                assert len(watcher._followers) <= 1
            assert compiled.call_count == 1
        template.write_text("edited")
        assert await render_template(template, watcher) == "edited"
