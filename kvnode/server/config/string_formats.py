"""Validates string settings by their format: path, host, address and so on. See ``Setting.form``."""

import ipaddress
import os
import re

from kvnode.common.net.addresses import parse_address
from kvnode.common.text.decoding import parse_duration_s, trim
from kvnode.errors import SettingError
from kvnode.server.config.address_templates import expand_address_templates
from kvnode.server.config.declaration import Setting

_TEXT_CHARACTERS_MAX = 512
"""The maximum length of a name or an address. Peers reject longer ones."""
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_URL = re.compile(r"https?://[^\s/]+(/\S*)?", re.IGNORECASE)
_KEY = re.compile(r"[a-zA-Z0-9_-]+")
_ORIGIN = re.compile(r"([a-z][a-z0-9+.-]*)://([a-z0-9._-]+|\[[0-9a-f:.]+\])(:\d+)?/?")
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}
_HEADER = re.compile(r"([!#$%&'*+.^_`|~0-9A-Za-z-]+): *([ -~]*)")
_RESERVED_HEADERS = frozenset({"connection", "content-length", "content-type", "transfer-encoding"})
_KEY_CHARACTERS_MAX = 128
_VALUE_CHARACTERS_MAX = 512


def validate_string(setting: Setting, raw: str, where: str) -> str:
    """Trim a string and validate it against the setting's format.

    Raises:
        SettingError: The string is invalid. The message begins with ``where`` and quotes the value.
    """
    if setting.form == "whole":
        return raw
    text = trim(raw)
    if setting.form in ("host", "hosts", "address"):
        text = expand_address_templates(text, where)
    if setting.form == "path":
        if raw != text and os.path.lexists(raw):
            return raw  # the name of an existing file can end in a space
        if any(character < " " for character in text):
            raise SettingError(f"{where}: {raw!r} contains a line break or a control character")
        # A shell does not expand the ~ in --data-dir=~/data.
        return text if os.path.lexists(text) else os.path.expanduser(text)
    if setting.form == "header":
        return _header(text, where)
    if setting.form == "pair":
        _check_pair(text, where)
    elif setting.form == "ttl":
        _check_ttl(text, where)
    elif len(text) > _TEXT_CHARACTERS_MAX:
        raise SettingError(
            f"{where}: {text[:40]!r}… has {len(text)} characters; the limit is "
            f"{_TEXT_CHARACTERS_MAX}"
        )
    if not is_unicode(text):
        raise SettingError(f"{where}: {raw!r} is not valid UTF-8")
    if not text.isprintable() and setting.form != "pair":  # Consul allows any value in metadata
        raise SettingError(f"{where}: {raw!r} contains a line break or an invisible character")
    if setting.form == "cidr":
        return _cidr(text, where)
    if setting.form == "origin":
        return _origin(text, where)
    if setting.form == "url" and text and not _URL.fullmatch(text):
        raise SettingError(f"{where}: {text!r} is not a URL that begins with http:// or https://")
    if setting.form == "uuid" and text and not _UUID.fullmatch(text):
        raise SettingError(f"{where}: {text!r} is not a UUID")
    if setting.form == "endpoint" and not text.startswith("/"):
        raise SettingError(f"{where}: {text!r} must start with a slash, like /v1/acl")
    if setting.form == "hosts":
        for part in re.split(r"[,\s]+", text):
            _check_address(part, setting.form, where)
    elif setting.form in ("host", "address"):
        _check_address(text, setting.form, where)
    elif setting.form == "authority" and text != "*":
        _check_address(text, "address", where)
    return text.lower() if setting.form == "uuid" else text


def is_unicode(text: str) -> bool:
    """Whether a variable or an argument was valid UTF-8. Python decodes other bytes as lone surrogates."""
    return not any("\ud800" <= character <= "\udfff" for character in text)


def _check_address(text: str, form: str, where: str) -> None:
    if not text or (text == "*" and form != "address"):
        return
    if text.startswith("unix:"):
        raise SettingError(f"{where}: {text!r} is a Unix socket; only TCP is supported")
    try:
        address = parse_address(text, 0)
    except ValueError as error:
        raise SettingError(f"{where}: {error}") from error
    if form != "address" and text.strip("[]") != address.host:
        raise SettingError(f"{where}: {text!r} includes a port; set the port separately")


def _cidr(text: str, where: str) -> str:
    try:
        return str(ipaddress.ip_network(text, strict=False))
    except ValueError:
        raise SettingError(f"{where}: {text!r} is not a network such as 10.0.0.0/8") from None


def _origin(text: str, where: str) -> str:
    """Return an origin as browsers send it: in lower case, without a default port or a path."""
    if text == "*":
        return text
    match = _ORIGIN.fullmatch(text.lower())
    if match is None:
        raise SettingError(f"{where}: {text!r} is not an origin such as https://admin.example.com")
    scheme, host, port = match.groups("")
    return f"{scheme}://{host}{'' if port == _DEFAULT_PORTS.get(scheme) else port}"


def _header(text: str, where: str) -> str:
    match = _HEADER.fullmatch(text)
    if match is None:
        raise SettingError(
            f"{where}: {text!r} is not a header in ASCII such as X-Frame-Options:DENY"
        )
    if match[1].lower() in _RESERVED_HEADERS:
        raise SettingError(f"{where}: {match[1]} is set by the server and cannot be configured")
    return f"{match[1]}:{match[2]}"


def _check_pair(text: str, where: str) -> None:
    """Apply Consul's rules, since clients use these pairs in queries."""
    key, colon, value = text.partition(":")
    if not colon or not _KEY.fullmatch(key) or key.startswith("consul-"):
        raise SettingError(
            f"{where}: {text!r} is not key:value; the key may contain letters, digits, - and _, "
            "and must not begin with consul-"
        )
    if len(key) > _KEY_CHARACTERS_MAX or len(value) > _VALUE_CHARACTERS_MAX:
        limits = (
            f"{_KEY_CHARACTERS_MAX} characters for a key and {_VALUE_CHARACTERS_MAX} for a value"
        )
        raise SettingError(f"{where}: {text[:40]!r}… is too long; the limit is {limits}")


def _check_ttl(text: str, where: str) -> None:
    name, _, duration = text.rpartition(":")
    try:
        is_ttl = bool(name) and parse_duration_s(duration) >= 0
    except ValueError:
        is_ttl = False
    if not is_ttl:
        raise SettingError(f"{where}: {text!r} is not name:duration, such as web:10s")
