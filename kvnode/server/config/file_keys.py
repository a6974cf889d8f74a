"""Maps the keys of a configuration file, in kvnode's or Consul's spelling, to settings."""

from collections.abc import Iterator, Mapping
from typing import Any

from kvnode.common.limits import CONFIG_KEY, LimitError
from kvnode.errors import SettingError
from kvnode.server.config import consul
from kvnode.server.config.declaration import Setting, Value
from kvnode.server.config.notices import ConfigNotices, FileValue, Notice, UnknownName
from kvnode.server.config.protections import has_requirement, is_loopback
from kvnode.server.config.settings import SETTINGS
from kvnode.server.config.values import convert

_BY_KEY: dict[str, tuple[Setting, int]] = {
    path: (setting, rank)
    for setting in SETTINGS.values()
    if setting.name not in ("config_file", "config_format", "hcl")  # these select the files to read
    for rank, path in enumerate(dict.fromkeys((*setting.consul_json, setting.name)))
}
"""The setting and rank of each key. If several keys set the same setting, the highest rank wins."""
_GENERAL_ADDRESS = ("client", "client_addr")
_LEVELS_MAX = 4


def read_file_keys(
    document: dict[str, Any], where: str, findings: ConfigNotices
) -> dict[str, Value]:
    """Return the valid settings of one file, and record each of its keys in ``findings``."""
    found: dict[str, Value] = {}
    ranks: dict[str, int] = {}
    for key, raw in _flattened(document, "", where, findings):
        place = f"{key} in {where}"
        findings.keys.pop(key, None)  # keeps the keys in the order of their last occurrence
        findings.keys[key] = FileValue(raw, place)
        if key == "acl_datacenter":
            raw = True  # naming an ACL datacenter enables ACLs, regardless of acl.enabled
        elif key == "ports.https":
            continue  # see apply_listeners
        elif key == "http_config.response_headers" and isinstance(raw, dict):
            raw = dict(_valid_headers(raw, place, findings.notices))
        elif key in ("verify_incoming", "verify_incoming_https") and raw is False:
            continue  # Consul verifies clients if either key is true
        setting, rank = _BY_KEY.get(key, (None, 0))
        if setting is None:
            if not consul.is_silent(key, raw) and not has_requirement(key):
                advice = consul.REPLACEMENTS.get(key.partition(".")[0], "")
                notice = Notice("member_ignored", f"{place} has no effect here{advice}")
                findings.unknown.append(UnknownName(key, raw, place, notice))
            continue
        with findings.collecting():
            if setting.kind == "list":
                found[setting.name] = concatenate_unique(
                    found.get(setting.name, ()), convert(setting, raw, place)
                )
            elif rank >= ranks.get(setting.name, 0):
                found[setting.name], ranks[setting.name] = convert(setting, raw, place), rank
    return found


def https_port(keys: Mapping[str, FileValue]) -> FileValue | None:
    """Return the number of Consul's HTTPS port and its source, or None if that port is disabled.

    Raises:
        SettingError: The value is not a port.
    """
    given = keys.get(consul.HTTPS_PORT_FLAG) or keys.get("ports.https")
    if given is None:
        return None
    port = convert(SETTINGS["tls_port"], *given)
    return given._replace(value=port) if port not in (0, -1) else None


def apply_listeners(
    found: dict[str, Value], findings: ConfigNotices, overrides: Mapping[str, Value]
) -> None:
    """Apply Consul's rules for ``ports.https`` and ``addresses`` to the merged settings of all files.

    ``ports.https`` is the default of ``tls_port``. If the files leave no other port, it is ``http_port``
    instead, so that ``--http-port`` moves it. ``overrides`` are the settings from flags and variables.
    """
    keys, given = findings.keys, {**found, **overrides}
    https, http = https_port(keys), keys.get("addresses.http")
    general = keys.get("client_addr", FileValue(SETTINGS["client"].default, "client_addr"))
    has_tls_port = given.get("tls_port", -1) != -1
    if https is not None and not has_tls_port:
        http_port = given.get("http_port", SETTINGS["http_port"].default)
        if https.value == http_port or found.get("http_port") in (-1, https.value):
            found["http_port"] = https.value
            findings.has_only_https_port = True
        elif not given.get("tls_cert_file"):
            detail = (
                f"{https.place}: this port is not opened; set --tls-cert-file and --tls-key-file"
            )
            findings.notices.append(Notice("member_ignored", detail))
        elif "tls_port" not in given:
            found["tls_port"], has_tls_port = https.value, True
    if has_tls_port:
        if (own := keys.get("addresses.https")) and own.value:
            found.setdefault("tls_client", convert(SETTINGS["tls_client"], *own))
        elif http and http.value:  # Consul's HTTPS port stays on -client or client_addr
            # found["client"] may already be addresses.http.
            last = next((keys[key] for key in reversed(keys) if key in _GENERAL_ADDRESS), general)
            address = overrides.get("client") or convert(SETTINGS["tls_client"], *last)
            found.setdefault("tls_client", address)
    elif not findings.has_only_https_port:
        keys.pop("addresses.https", None)  # there is no such listener
    elif "addresses.https" in keys:
        http = keys["addresses.https"]
        keys.pop("addresses.http", None)
    if http is None or not http.value:
        return
    # The address of one listener overrides client_addr, also that of a later file.
    found["client"] = client = convert(SETTINGS["client"], *http)
    if not is_loopback(str(client)):  # Consul's DNS port stays on client_addr
        found.setdefault("dns_client", convert(SETTINGS["dns_client"], *general))


def concatenate_unique(before: Value, more: Value) -> Value:
    """Concatenate two lists and drop duplicates, as Consul does with a list that is given repeatedly."""
    assert isinstance(before, tuple)
    assert isinstance(more, tuple)
    return tuple(dict.fromkeys((*before, *more)))


def merge_files(found: dict[str, Value], more: Mapping[str, Value]) -> None:
    """Merge a later file into ``found``. Its values win, but lists that Consul also has are
    concatenated.
    """
    for name, value in more.items():
        adds = SETTINGS[name].kind == "list" and SETTINGS[name].consul_json
        found[name] = concatenate_unique(found.get(name, ()), value) if adds else value


def _valid_headers(
    headers: dict[str, Any], place: str, notices: list[Notice]
) -> Iterator[tuple[str, Any]]:
    """Yield the response headers that kvnode can send. Consul accepts more, so the others are reported."""
    for name, value in headers.items():
        try:
            convert(SETTINGS["http_response_headers"], {name: value}, place)
        except SettingError as error:
            notices.append(Notice("member_ignored", str(error)))
        else:
            yield name, value


def _flattened(
    document: dict[str, Any], prefix: str, where: str, findings: ConfigNotices
) -> Iterator[tuple[str, Any]]:
    """Yield the dotted keys and their values in file order. An object that is a setting is not
    flattened.

    As in Consul, keys are case-insensitive.
    """
    for name, raw in document.items():
        if raw is None:  # templates write null for unset values
            continue
        key = prefix + name.lower()
        try:
            CONFIG_KEY.check(len(key))
        except LimitError as error:
            findings.errors.append(f"{where}: {error}")
            continue
        inner = key + "."
        several = isinstance(raw, list) and any(isinstance(item, dict) for item in raw)
        if several and any(path == key or path.startswith(inner) for path in _BY_KEY):
            findings.errors.append(
                f"{key} in {where}: given more than once; merge the blocks into one"
            )
        elif isinstance(raw, dict) and key not in _BY_KEY and prefix.count(".") < _LEVELS_MAX - 1:
            yield from _flattened(raw, inner, where, findings)
        else:
            yield key, raw
