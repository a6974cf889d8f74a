"""The rings of administrative changes are bounded, and every replica records the same."""

import json

from kvnode.server.core.store import admin_log
from kvnode.server.core.store.admin_log import BYTES_MAX, CHANGES_MAX, KINDS, AdminChange, Author
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.admin_changes import RecordChange
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.encoding.catalog import CRITICAL, MAINTENANCE, Check, Node, Service
from kvnode.server.core.store.encoding.records import ADMIN_LOG
from tests.support.cluster import SimulatedCluster
from tests.support.machine import Completion
from tests.support.planted import fails_with


def record(rows, index, *changes):
    for raw, row in admin_log.appended(rows.get, index, 0, changes).items():
        rows.pop(raw, None) if row is None else rows.update({raw: row})


def recorded(get):
    return [each.change for each in admin_log.newest_first(get, KINDS)]


def test_ring_keeps_its_latest_changes_and_spares_the_others():
    rows, policy = {}, AdminChange("policy", "create", "shop")
    record(rows, 1, policy)
    logins = [AdminChange("login", "create", str(number)) for number in range(CHANGES_MAX + 50)]
    record(rows, 2, *logins[:20])
    record(rows, 3, *logins[20:])
    assert recorded(rows.get) == [*reversed(logins[50:]), policy]
    assert len(rows) == CHANGES_MAX + 3


def test_ring_is_bounded_in_size_but_keeps_its_newest_change():
    rows = {}
    sizes = (BYTES_MAX // 3, BYTES_MAX // 3, BYTES_MAX // 3, 2 * BYTES_MAX, 1, 1)
    for index, (size, kept) in enumerate(zip(sizes, (1, 2, 2, 1, 1, 2), strict=True)):
        record(rows, index, AdminChange("policy", "update", "big", new=b"x" * size))
        assert len(recorded(rows.get)) == kept


def test_edit_of_a_large_non_ascii_policy_leaves_earlier_changes_in_the_ring():
    rows, fields = {}, {"Rules": "é" * (256 << 10) + "\ud800"}
    document = admin_log.as_document(fields)
    assert json.loads(document.decode()) == fields
    record(rows, 1, AdminChange("policy", "create", "small"))
    record(rows, 2, AdminChange("policy", "update", "large", "", document, document))
    assert len(recorded(rows.get)) == 2


def test_new_change_is_stored_without_a_lookup(monkeypatch):
    cluster = SimulatedCluster(1).found()
    leader, get, read = cluster.led_by(0), Batch.get, []
    monkeypatch.setattr(Batch, "get", lambda batch, raw: read.append(raw) or get(batch, raw))
    change = AdminChange("member", "remove", "n1", old=b"{}")
    cluster.submit(leader, RecordChange(change))
    assert recorded(leader.replica.store.engine.get) == [change]
    assert {raw for raw in read if raw.startswith(ADMIN_LOG)} == {ADMIN_LOG + b"member"}


def test_removed_members_are_recorded_with_their_reason_and_author():
    cluster = SimulatedCluster(5).found()
    cluster.led_by(0)
    asked, leaving, dead = cluster.machines[1], cluster.machines[3], cluster.machines[4]
    dead.kill()
    cluster.run(3)
    asked.replica.force_leave("n4", forced := Completion(), author=Author("accessor", "Ada"))
    cluster.until(lambda: forced.calls)
    leaving.replica.remove_member(leaving.record.node_id, left := Completion())
    cluster.until(lambda: left.calls)
    cluster.run(1)
    for machine in cluster.machines[:3]:
        assert [
            (each.name, each.new, each.author)
            for each in recorded(machine.replica.store.engine.get)
        ] == [
            ("n3", b'{"Reason":"left"}', Author()),
            ("n4", b'{"Reason":"removed on request"}', Author("accessor", "Ada")),
        ]


@fails_with(Batch.adopt_precomputed, "self.admin_changes += written.admin_changes", "pass")
def test_large_precomputed_deregistration_is_recorded_alike_on_all_replicas():
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.submit(leader, Register("host", Node("", "host", "10.0.0.1")))
    for number in range(300):
        name = f"web-{number}"
        check = Check("host", f"m-{number}", "m", CRITICAL, service_id=name, type=MAINTENANCE)
        leader.submit(Register("host", service=Service("host", name, name), checks=(check,)))
    cluster.run(2)
    cluster.submit(leader, Deregister("host"))
    cluster.run(1)
    stores = [machine.replica.store for machine in cluster.machines]
    assert len({store.meta.digest for store in stores}) == 1
    assert [each.action for each in recorded(stores[1].engine.get)] == ["disable"] * 300 + [
        "enable"
    ] * 300
