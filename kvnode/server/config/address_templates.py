"""Expands Consul's address templates (go-sockaddr), such as ``{{ GetInterfaceIP "eth0" }}``.

Manifests use them where the address is known only at startup. The common functions and filters are
supported, for the first IPv4 address of each interface.
"""

import re
import socket
from collections.abc import Callable
from ipaddress import IPv4Address, ip_network
from typing import Final, NamedTuple

from kvnode.errors import SettingError
from kvnode.server.config import interfaces


class _Interface(NamedTuple):
    name: str
    address: IPv4Address
    is_default: bool
    """Whether the default route uses it."""

    @property
    def is_private(self) -> bool:
        return not (
            self.address.is_global or self.address.is_loopback or self.address.is_link_local
        )


_TEMPLATE: Final = re.compile(r"\{\{-?(.*?)-?\}\}", re.DOTALL)
_WORD: Final = re.compile(r'"([^"]*)"|`([^`]*)`|([^\s|]+)|(\|)')
_SOURCES: Final[dict[str, Callable[[_Interface], bool]]] = {
    "GetAllInterfaces": lambda _: True,
    "GetDefaultInterfaces": lambda each: each.is_default,
    "GetPrivateInterfaces": lambda each: each.is_private,
    "GetPublicInterfaces": lambda each: each.address.is_global,
}
_FLAGS: Final[dict[str, Callable[[_Interface], bool]]] = {
    "up": lambda _: True,
    "loopback": lambda each: each.address.is_loopback,
    "forwardable": lambda each: each.is_private or each.address.is_global,
}
_SUPPORTED: Final = (
    "the supported templates are GetPrivateIP(s), GetPublicIP(s), GetInterfaceIP(s), and pipelines from "
    'Get…Interfaces through include, exclude and limit to attr "address" or join "address"'
)


def expand_address_templates(text: str, where: str) -> str:
    """Replace each template in a string by its addresses.

    Raises:
        SettingError: A template is unsupported or matches no address. The message begins with ``where``.
    """

    def expand(match: re.Match[str]) -> str:
        try:
            return _evaluate(_stages(match[1]))
        except (ValueError, re.error) as error:
            raise SettingError(f"{where}: {error} (in {match[0]!r})") from error

    return _TEMPLATE.sub(expand, text)


def _stages(template: str) -> list[list[str]]:
    """Split a pipeline into stages, each a function with its arguments."""
    stages: list[list[str]] = [[]]
    for quoted, raw, bare, pipe in _WORD.findall(template):
        if pipe:
            stages.append([])
        else:
            stages[-1].append(quoted.replace("\\\\", "\\") or raw or bare)
    return stages


def _evaluate(stages: list[list[str]]) -> str:
    default = interfaces.outgoing_address(socket.AF_INET)
    known = interfaces.interface_addresses()
    found = [_Interface(name, IPv4Address(ip), ip == default) for name, ip in known.items()]
    if default not in known.values():  # it is a secondary address of its interface
        found.append(_Interface("", IPv4Address(default), True))
    found.sort(key=lambda each: not each.is_default)
    separator: str | None = None
    missing = "this machine has no such IPv4 address"
    match stages:
        case [["GetPrivateIP" | "GetPublicIP" | "GetPrivateIPs" | "GetPublicIPs" as function]]:
            source = "GetPrivateInterfaces" if "Private" in function else "GetPublicInterfaces"
            found = list(filter(_SOURCES[source], found))
            separator = " " if function.endswith("s") else None
        case [["GetInterfaceIP" | "GetInterfaceIPs" as function, name]]:
            exact = [each for each in found if each.name == name]
            found = exact or [each for each in found if re.search(name, each.name)]
            separator = " " if function.endswith("s") else None
            missing = f"no interface {name} with an IPv4 address"
        case [[source], *filters, ["attr", "address"]] if source in _SOURCES:
            found = _filtered(list(filter(_SOURCES[source], found)), filters)
        case [[source], *filters, ["join", "address", separator]] if source in _SOURCES:
            found = _filtered(list(filter(_SOURCES[source], found)), filters)
        case _:
            raise ValueError(_SUPPORTED)
    if not found:
        available = ", ".join(f"{name} ({ip})" for name, ip in known.items())
        raise ValueError(f"{missing}; available: {available}")
    addresses = [str(each.address) for each in found]
    return addresses[0] if separator is None else separator.join(addresses)


def _filtered(found: list[_Interface], filters: list[list[str]]) -> list[_Interface]:
    for stage in filters:
        match stage:
            case ["include" | "exclude" as verb, attribute, value]:
                is_kept = verb == "include"
                found = [each for each in found if _matches(each, attribute, value) == is_kept]
            case ["limit", count]:
                found = found[: int(count)]
            case _:
                raise ValueError(_SUPPORTED)
    return found


def _matches(interface: _Interface, attribute: str, value: str) -> bool:
    choices = value.lower().split("|")
    match attribute.lower():
        case "name":
            return re.search(value, interface.name) is not None
        case "address":
            return re.search(value, str(interface.address)) is not None
        case "network":
            return any(interface.address in ip_network(each, strict=False) for each in choices)
        case "type":
            return "ip" in choices or "ipv4" in choices
        case "flag" | "flags" if set(choices) <= set(_FLAGS):
            return all(_FLAGS[flag](interface) for flag in choices)
        case _:
            raise ValueError(f"filtering by {attribute} {value!r} is not supported")
