"""``kvnode status`` and the web UI on real nodes whose open connections outlive their credentials."""

import asyncio
import re
import signal
import sys
from pathlib import Path

import pytest

from tests.server.api.ui.browser import Browser
from tests.support.certificates import Files
from tests.support.processes import LONG_TIMEOUTS, Node, cluster_nodes, running
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

HARMFUL = re.compile("Quorum is lost|operator recover|remove-peer|Start it")


async def status_with(node: Node, *parts: str) -> tuple[int | None, str]:
    """Run ``kvnode status`` until its output has all parts. Return the exit code and the output."""
    command = ("-m", "kvnode", "status", "--timeout=30s", f"--http-addr={node.url}")
    code, text = None, ""

    async def has_parts() -> bool:
        nonlocal code, text
        process = await asyncio.create_subprocess_exec(
            sys.executable, *command, stdout=asyncio.subprocess.PIPE
        )
        text, code = (await process.communicate())[0].decode(), process.returncode
        return all(part in text for part in parts)

    await until(has_parts, lambda: f"{parts} in {text}")
    return code, text


async def test_failed_handshakes_are_not_reported_as_a_lost_quorum(
    browser: Browser, tmp_path: Path
) -> None:
    tls, nodes = Files(tmp_path / "tls"), cluster_nodes(tmp_path, flags=LONG_TIMEOUTS)
    tls.issue()
    for node in nodes:
        secret = tmp_path / f"{node.name}.secret"
        secret.write_text("the-first-secret-0123456789")
        node.flags += [f"--tls-cert-file={tls.cert}", f"--tls-key-file={tls.key}", "--no-tls-http"]
        node.flags += [f"--tls-ca-file={tls.ca}", f"--peer-secret-file={secret}"]

    def reissue(days: float) -> None:
        tls.issue(days=days)
        for node in nodes:
            node.signal(signal.SIGHUP)

    async with running(nodes) as cluster, browser.tab() as tab:
        await cluster.ready()
        leader = await cluster.leader()
        follower = cluster.others(leader)[0]
        degraded = f"DEGRADED: {leader.name} is the leader, and no voter can fail"

        reissue(55 / 86400)
        code, _ = await status_with(
            leader, "Healthy", f"{follower.name}: the certificate expires at"
        )
        assert code == 0

        reissue(-1)
        for node in (leader, follower):
            code, text = await status_with(node, degraded, "Renew the certificates", "expired at")
            assert code == 1
            assert not HARMFUL.search(text), text
        await cluster.write(follower, "a", "1")
        await tab.open(f"{follower.url}/ui/#overview")
        await tab.wait_for_text("Renew the certificates")
        await tab.wait_for_text("tolerates no failure")
        assert not HARMFUL.search(await tab.run("document.body.innerText"))

        reissue(30)
        (tmp_path / f"{follower.name}.secret").write_text("another-secret-0123456789")
        follower.signal(signal.SIGHUP)
        _, text = await status_with(follower, degraded, "the same --peer-secret-file")
        assert not HARMFUL.search(text), text

        follower.kill()
        follower.start()
        _, text = await status_with(follower, "Enough voters run", "the same --peer-secret-file")
        assert not HARMFUL.search(text), text
