"""Runs kvnode with a shorter search for a leader to heal from, for which there is no setting."""

from unittest import mock

from kvnode.cli.main import main
from kvnode.server.agent.startup import heal_corruption

if __name__ == "__main__":
    with mock.patch.object(heal_corruption, "LEADER_WAIT_S", 6.0):
        main()
