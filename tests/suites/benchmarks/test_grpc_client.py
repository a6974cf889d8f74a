"""The gRPC load generator counts only successful calls to a real etcd."""

import pytest

from benchmarks import loads
from benchmarks.grpc_client import protobuf, run_grpc
from benchmarks.processes import HarnessError
from benchmarks.rounds import verify_written
from benchmarks.systems import Etcd, running

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    if Etcd.version() is None:
        pytest.skip("etcd is not installed")
    with running(Etcd, tmp_path_factory.mktemp("etcd")) as cluster:
        yield cluster


def test_counted_puts_are_stored(etcd):
    leader = etcd.leader()
    result = etcd.prepare("put", leader, 1)(connections=128, seconds=0.3)
    assert result.responses > 0
    verify_written(etcd.values(leader), 1, result.responses, 128)


@pytest.mark.parametrize(
    ("method", "message", "proof"),
    [("Put", protobuf(b"", b"value"), b""), ("Range", protobuf(b"missing"), loads.MARKER)],
    ids=["gRPC error", "missing key"],
)
def test_unsuccessful_call_invalidates_the_run(etcd, method, message, proof):
    port, path = etcd.http_ports[etcd.leader()], f"/etcdserverpb.KV/{method}"
    with pytest.raises(HarnessError, match="unexpected gRPC response"):
        run_grpc(port, path, [message], proof, connections=2, seconds=0.1)
