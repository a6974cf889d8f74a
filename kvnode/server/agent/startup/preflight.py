"""Runs the checks that a starting node applies after loading its settings, without starting one."""

import time
from typing import NamedTuple

from kvnode.common.tls.contexts import LeafCertificate, build
from kvnode.common.tls.expiry import expiry_warning
from kvnode.errors import BadRequest, SettingError
from kvnode.server.agent.checks.placeholders import placeholders_in
from kvnode.server.agent.checks.scripts import Scripts
from kvnode.server.agent.settings import peer_address
from kvnode.server.agent.tasks.configured_services import registration_of
from kvnode.server.agent.tasks.security import peer_name_error, read_secrets, tls_files
from kvnode.server.config import Config, LoadedConfig
from kvnode.server.config.notices import ConfigNotices
from kvnode.server.replication.discovery.retry_join import parse_retry_join


def value_problems(loaded: LoadedConfig) -> list[str]:
    """Return an error for each invalid address, peer secret, service and check."""
    config, findings = loaded.config, ConfigNotices()
    if config.advertise:
        with findings.collecting():
            peer_address(config)
    if not config.peer_secret_file:
        with findings.collecting():
            read_secrets(config)
    for address in config.retry_join:
        try:
            parse_retry_join([address], config.peer_port)
        except BadRequest as error:
            findings.errors.append(str(error))
    scripts = Scripts() if config.enable_local_script_checks else None
    for definition in loaded.definitions:
        try:
            command = registration_of(definition, "node", scripts)
        except (BadRequest, TypeError, ValueError) as error:
            findings.errors.append(f"invalid {definition.kind} in {definition.where}: {error}")
            continue
        findings.errors += [
            f"the check {check.check_id} in {definition.where} would stay critical: {check.output}"
            for check in placeholders_in(command)
        ]
    return findings.errors


class CheckedFiles(NamedTuple):
    """The result of loading a node's certificate and secret on this host."""

    problems: list[str]
    """A message for each file that is unusable."""
    leaf: LeafCertificate | None
    """The node's certificate, if it has a usable one."""


def check_files(config: Config) -> CheckedFiles:
    """Load the certificate and the peer secret as a starting node does."""
    findings, leaf = ConfigNotices(), None
    if config.tls_cert_file and config.tls_key_file:
        with findings.collecting():
            leaf = build(tls_files(config)).leaf
    if config.peer_secret_file:
        with findings.collecting():
            read_secrets(config)
    problems = [f"a node would not start on this host: {error}" for error in findings.errors]
    return CheckedFiles(problems, leaf)


def certificate_warnings(config: Config, leaf: LeafCertificate) -> list[str]:
    """Return messages about the certificate's dates and its name for peers. A node starts nevertheless."""
    expiry = expiry_warning(leaf, time.time())
    warnings = [f"{config.tls_cert_file}: {expiry}"] if expiry else []
    name = _configured_peer_name(config)
    if name and (error := peer_name_error(config, leaf, name)):
        warnings.append(f"{error}; reissue it with that name")
    return warnings


def _configured_peer_name(config: Config) -> str:
    """Return the name that peers verify, if a setting gives it. The node's flags are unknown here."""
    if config.tls_server_name or not config.advertise:
        return config.tls_server_name
    try:
        return peer_address(config).host
    except SettingError:
        return ""  # ``value_problems`` reports it
