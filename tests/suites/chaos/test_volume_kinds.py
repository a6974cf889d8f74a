"""A node restores, joins by snapshot and applies a large entry on each supported kind of volume.

A preloaded library makes the system calls that such a volume lacks fail. Python's ``sqlite3`` is hidden as
well, because some builds omit it.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from kvnode.server.core.store.store import SPILL_BYTES
from tests.support.chaos.guarantees import check_logs, digests_equal
from tests.support.processes import LONG_TIMEOUTS, cluster_nodes, running

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(shutil.which("cc") is None, reason="a C compiler is not installed"),
]

_LIBRARY = r"""
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
long syscall(long, ...);

static int fail(int number) { errno = number; return -1; }

#ifdef NO_LOCKS
static int is_on_volume(int fd) {
    char link[32], path[4096] = "";
    sprintf(link, "/proc/self/fd/%d", fd);
    syscall(SYS_readlinkat, -100, link, path, sizeof path - 1);
    return !strncmp(path, VOLUME, strlen(VOLUME));
}
int flock(int fd, int how) { return is_on_volume(fd) ? fail(ENOLCK) : syscall(SYS_flock, fd, how); }
int fcntl(int fd, int command, void *argument) {
    int is_lock = (command >= 5 && command <= 7) || (command >= 36 && command <= 38);
    return is_lock && is_on_volume(fd) ? fail(ENOLCK) : syscall(SYS_fcntl, fd, command, argument);
}
int fcntl64(int fd, int command, void *argument) { return fcntl(fd, command, argument); }
#endif

#ifdef NO_LINKS
int link(const char *from, const char *to) { return fail(EPERM); }
int linkat(int at, const char *from, int to_at, const char *to, int flags) { return fail(EPERM); }
#endif
"""
VALUE = os.urandom(500_000)
LOCKS = SPILL_BYTES // len(VALUE) + 10
SERVICES = 40
"""Their records outgrow the memory that a restore uses for them."""


def environment(directory: Path, lacks: tuple[str, ...]) -> dict[str, str]:
    """Return the variables that take the given features away from the files below a directory."""
    library = directory / "volume.so"
    defines = [f'-DVOLUME="{directory}"', *[f"-D{name}" for name in lacks]]
    command = ["cc", "-shared", "-fPIC", *defines, "-o", str(library), "-xc", "-"]
    subprocess.run(command, input=_LIBRARY, text=True, check=True)
    (directory / "sqlite3.py").write_text("raise ModuleNotFoundError('_sqlite3')\n")
    path = os.pathsep.join(filter(None, [str(directory), os.environ.get("PYTHONPATH")]))
    return {"LD_PRELOAD": str(library), "PYTHONPATH": path}


@pytest.mark.gate
@pytest.mark.parametrize(
    "lacks", [(), ("NO_LOCKS",), ("NO_LINKS",)], ids=["local", "no file locks", "no hard links"]
)
async def test_restore_join_and_large_entry(tmp_path: Path, lacks: tuple[str, ...]) -> None:
    flags = [*LONG_TIMEOUTS, "--dns-port=-1", "--bootstrap-expect=1"]
    first, second = cluster_nodes(
        tmp_path, 2, flags=flags, environment=environment(tmp_path, lacks)
    )
    first.wrapper = second.wrapper = ["env"]  # the library needs a new interpreter
    second.flags = ["--retry-join", f"127.0.0.1:{first.peer_port}", *flags[:-1]]
    first.flags = flags
    async with running([first]) as cluster:

        async def put(path: str, **body: object) -> object:
            async with cluster.session.put(first.url + path, **body) as response:
                assert response.status == 200, (await response.text(), cluster.tails())
                return await response.json(content_type=None)

        await cluster.ready()
        for number in range(SERVICES):
            service = {"Service": f"s{number}", "Tags": [f"{tag:0500}" for tag in range(100)]}
            await put(
                "/v1/catalog/register", json={"Node": "n", "Address": "a", "Service": service}
            )
        await cluster.write(first, "key", "saved")
        archive = await cluster.read(first, "/v1/snapshot")
        await cluster.write(first, "key", "later")
        await put("/v1/snapshot", data=archive)
        assert await cluster.get(first, "key") == "saved"

        session = (await put("/v1/session/create", json={"Checks": []}))["ID"]
        for number in range(LOCKS):
            assert await put(f"/v1/kv/locks/{number}?acquire={session}", data=VALUE)
        await cluster.until(lambda: first.events("log_compacted"), "the log is compacted")
        cluster.nodes.append(second)
        second.start()
        await cluster.ready()
        assert second.events("snapshot_loaded")

        assert await put(f"/v1/session/destroy/{session}")
        for node in cluster.nodes:
            assert session.encode() not in await cluster.read(node, f"/v1/kv/locks/{LOCKS - 1}")
            assert await cluster.read(node, f"/v1/kv/locks/{LOCKS - 1}?raw") == VALUE
            assert b'"s7"' in await cluster.read(node, "/v1/catalog/service/s7")
        await cluster.write(second, "key", "afterwards")
        await digests_equal(cluster)
        assert [len(node.events("node_started")) for node in cluster.nodes] == [1, 1]
        assert not [path for node in cluster.nodes for path in node.data.glob("state/*/batch*")]
        check_logs(cluster)
