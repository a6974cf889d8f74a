"""Cached lists equal fresh ones under random writes, ACL changes and restores, for tokens that share
entries.
"""

import json
import random
from contextlib import closing

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing import key_lists
from kvnode.server.api.http.listing.key_lists import KeyListQuery, PrefixIndexQuery
from kvnode.server.api.http.listing.list_builder import _Job
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.routes.services.catalog_reads import KINDS, CatalogRoutes
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.filtered_store import AclFilteredStore
from kvnode.server.core.acl.rules import Access, Rule
from kvnode.server.core.store.cache.watches import RowWatches
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.kv import KvDelete
from kvnode.server.core.store.encoding import catalog as encoding
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from kvnode.server.core.store.store import Store
from tests.support.store.applying import apply
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import PREFIXES, entries

SETTINGS = HttpSettings()
CATALOG_READS = (
    "catalog/nodes/", "catalog/services/", "catalog/service/web", "catalog/node/n2", "health/node/n1",
    "health/service/web", "health/service/API?passing", "health/service/web?near=n2", "health/service/none",
    "health/service/web?filter=Checks.Status+==+critical", "health/state/any", "health/state/critical?pretty",
)  # fmt: skip


def catalog_query(text):
    path, _, query = text.partition("?")
    start, _, name = path.rpartition("/")
    (kind,) = [kind for kind in KINDS if kind.path.rstrip("/") == f"/v1/{start}"]
    request = Request("GET", b"", query.encode(), {}, b"", rest=name.encode())
    read = CatalogRoutes(SETTINGS).read(kind, request)
    return read.build_response(None, None, read.options).wanted


def queries():
    found = [catalog_query(text) for text in CATALOG_READS]
    for prefix in PREFIXES:
        found.append(KeyListQuery(prefix, entries=True, separator=b"", pretty=False, ttl=True))
        found.append(KeyListQuery(prefix, entries=False, separator=b"/", pretty=False))
        found.append(PrefixIndexQuery(prefix))
    return found


def draw_rules(rng):
    names = {
        "key": ("", "a", "a/", "a/b/", "a/1", "b/"),
        "node": ("", "n1"),
        "service": ("", "web", "a"),
    }
    rules = [
        Rule(
            resource, name, rng.random() < 0.8, rng.choice((Access.READ, Access.READ, Access.DENY))
        )
        for resource, each in names.items()
        for name in each
        if rng.random() < 0.4
    ]
    return Authorizer(rules, default_allow=rng.random() < 0.5)


def copy_of(store):
    engine = MemoryEngine()
    with closing(store.engine.scan(b"", None)) as rows:
        engine.write(list(rows))
    return engine


def seen_by(store, token):
    return store if token is None else AclFilteredStore(store, *token)


def reading(store, query):
    """Read a list as ``ListBuilder`` does, in steps."""
    result = store.cache.find(query.data_version(store), query)
    if result is None:
        job = _Job(store, query, SETTINGS, [])
        yield
        yield from job.steps()
        result, error = job.result()
        assert error is None
        store.cache.keep(job.at, query, result, len(result.body))
    return result._replace(count=bool(result.count))


def compare(seed):
    rng, store, wanted = random.Random(seed), Store(MemoryEngine()), queries()
    tokens = [None, *[(draw_rules(rng), f"first {number}") for number in range(4)]]
    wanted = rng.sample(wanted[: len(CATALOG_READS)], 4) + rng.sample(
        wanted[len(CATALOG_READS) :], 4
    )
    log, paused = entries(seed, 200, level=2), []
    while log:
        size = rng.randint(1, 3)
        batch, log = log[:size], log[size:]
        if rng.random() < 0.15:
            batch[-1] = (batch[-1][0], KvDelete(rng.choice(PREFIXES) + b"%d" % rng.randrange(12)))
        if rng.random() < 0.03:
            other = Store(copy_of(store))
            other.apply_batch(batch)
            store.replace(other.engine)
        else:
            store.apply_batch(batch)
        if rng.random() < 0.1:
            tokens[rng.randrange(1, 5)] = (draw_rules(rng), f"changed {batch[0][0]}")
        while paused and rng.random() < 0.7:
            steps, expected = paused.pop(rng.randrange(len(paused)))
            assert finish(steps) == expected
        uncached = Store(copy_of(store))
        for _ in range(10):
            token, query = rng.choice(tokens), rng.choice(wanted)
            uncached.cache.clear()
            expected = finish(reading(seen_by(uncached, token), query))
            steps = reading(seen_by(store, token), query)
            try:
                next(steps)
            except StopIteration as hit:
                assert hit.value == expected  # noqa: PT017
                continue
            if rng.random() < 0.2:  # a long list finishes after later writes
                paused.append((steps, expected))
            else:
                assert finish(steps) == expected


@pytest.mark.parametrize("seed", [*range(6), 14])
def test_cached_lists_equal_fresh_ones(seed):
    compare(seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(15, 400))
def test_cached_lists_equal_fresh_ones_for_more_seeds(seed):
    compare(seed)


@pytest.mark.parametrize(
    ("owner", "name", "seed"),
    [
        (RowWatches, "_change", 0),
        (RowWatches, "_change_instance", 0),
        (RowWatches, "_change_node", 0),
        (RowWatches, "_lose_above", 0),
        (RowWatches, "_lose_below", 14),
        (key_lists, "key_viewer", 0),
    ],
)
@pytest.mark.interpreted
def test_comparison_catches_a_planted_bug(monkeypatch, owner, name, seed):
    monkeypatch.setattr(owner, name, lambda *_: None)
    with pytest.raises(AssertionError):
        compare(seed)


def draw_catalog_change(rng):
    node, service_id = rng.choice(("n1", "N1", "n2")), rng.choice("xyz")
    if rng.random() < 0.2:
        return Deregister(node, rng.choice(("", service_id, service_id)))
    name, tags = rng.choice(("web", "Web", "api")), tuple(rng.sample("abc", rng.randrange(3)))
    service = rng.choice((None, Service(node, service_id, name, tags)))
    return Register(node, Node("", node, "10.0.0.1", meta=(("rack", rng.choice("12")),)), service)


def compare_names(seed):
    rng, store = random.Random(seed), Store(MemoryEngine())
    tokens = [None, *[(draw_rules(rng), str(number)) for number in range(2)]]
    options = (
        "",
        "pretty",
        "node-meta=rack:1",
        "filter=a+in+ServiceTags",
        "filter=Node==n2",
        "peer=p",
    )
    for _ in range(100):
        apply(store, *[draw_catalog_change(rng) for _ in range(rng.randint(1, 2))])
        for option in rng.sample(options, 3):
            token, query = rng.choice(tokens), catalog_query(f"catalog/services/?{option}")
            expected = finish(reading(seen_by(Store(copy_of(store)), token), query))
            assert finish(reading(seen_by(store, token), query)) == expected


@pytest.mark.parametrize("seed", range(4))
def test_cached_service_names_equal_fresh_ones(seed):
    compare_names(seed)


@pytest.mark.parametrize("name", ["_change_names", "_services_of"])
@pytest.mark.interpreted
def test_comparison_of_names_catches_a_planted_bug(monkeypatch, name):
    monkeypatch.setattr(RowWatches, name, lambda *_: [])
    with pytest.raises(AssertionError):
        compare_names(0)


@pytest.mark.parametrize("option", ["", "filter=ServicePort==0"])
def test_service_names_are_read_again_only_for_the_changed_service(option):
    store, node = Store(MemoryEngine()), Node("", "n1", "10.0.0.1")

    def read():
        job = _Job(store, catalog_query(f"catalog/services/?{option}"), SETTINGS, [])
        return len(list(job.steps())), list(json.loads(job.result()[0].body).items())

    apply(store, *[Register("n1", node, Service("n1", str(n), "api")) for n in range(1000)])
    assert read()[0] > 30
    apply(
        store,
        Register("n1", node, Service("n1", "x", "web", ("b", "a"))),
        Register("n1", node, Service("n1", "y", "Web")),
        Register("n1", node, None, (Check("n1", "up", "up", service_id="7"),)),
    )
    steps, names = read()
    assert names == [("Web", []), ("api", []), ("web", ["b", "a"])]
    assert steps < 20


@pytest.mark.interpreted
@pytest.mark.parametrize("token", [None, (Authorizer([], default_allow=True), "token")])
def test_first_read_decodes_only_the_rows_that_it_lists(token, monkeypatch):
    store = Store(MemoryEngine())
    for number in range(200):
        name = f"n{number}"
        service = Service(name, name, "web", ("a", "b") if number == 150 else ("a",))
        status = {7: "critical", 8: "warning"}.get(number, "passing")
        # The output makes a passing check a candidate.
        check = Check(name, "up", "up", status, output="critical" if number == 9 else "")
        apply(store, Register(name, Node("", name, "10.0.0.1"), service, (check,)))
    decoded, decode = [], encoding._decode
    monkeypatch.setattr(encoding._DECODED, "_rows", {})
    monkeypatch.setattr(encoding, "_decode", lambda *row: decoded.append(row) or decode(*row))

    def read(text):
        return json.loads(finish(reading(seen_by(store, token), catalog_query(text))).body)

    assert read("catalog/services/") == {"web": ["a", "b"]}
    assert [check["Node"] for check in read("health/state/critical")] == ["n7"]
    assert [check["Node"] for check in read("health/state/warning")] == ["n8"]
    assert len(decoded) == 5
