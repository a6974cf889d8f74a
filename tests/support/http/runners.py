"""Builds a runner without the server around it."""

from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.blocking import BlockingQueryManager
from kvnode.server.api.http.listing.list_builder import ListBuilder
from kvnode.server.api.http.runner import Runner


def runner_for(replica, settings, access=None, clock=None) -> Runner:
    lists = ListBuilder(settings, clock)
    admission_control = AdmissionControl(connections_max=1, requests_max=1, bytes_max=1)
    blocking = BlockingQueryManager(replica, admission_control, lists, clock)
    return Runner(replica, lists, blocking, settings, access)
