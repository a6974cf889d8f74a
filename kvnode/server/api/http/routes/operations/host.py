"""Collects host information for ``/v1/agent/host`` from the kernel's files.

The fields are those of Consul's response that Linux provides. A section that cannot be read is null and
is listed under ``Errors``.
"""

import os
import platform
import socket
import time
from pathlib import Path
from typing import Any

_PROC = Path("/proc")
_MEMORY = {
    "MemTotal": "total",
    "MemAvailable": "available",
    "MemFree": "free",
    "Active": "active",
    "Inactive": "inactive",
    "Buffers": "buffers",
    "Cached": "cached",
    "SwapTotal": "swaptotal",
    "SwapFree": "swapfree",
}
_CPU = {
    "vendor_id": "vendorId",
    "cpu family": "family",
    "model": "model",
    "model name": "modelName",
    "stepping": "stepping",
    "cpu MHz": "mhz",
    "cache size": "cacheSize",
    "physical id": "physicalId",
    "core id": "coreId",
    "microcode": "microcode",
}
_NUMBERS = frozenset({"mhz", "stepping", "cacheSize"})


def collect() -> dict[str, Any]:
    """Return the host information. This takes well under a millisecond."""
    failed: list[str] = []
    document: dict[str, Any] = {}
    for name, read in (("Memory", _memory), ("CPU", _cpus), ("Host", _host), ("Disk", _disk)):
        try:
            document[name] = read()
        except (OSError, ValueError, IndexError, KeyError) as error:
            document[name] = None
            failed.append(f"{name}: {error}")
    document["CollectionTime"] = time.time_ns()
    document["Errors"] = failed or None
    return document


def _memory() -> dict[str, Any]:
    found: dict[str, Any] = {}
    for line in (_PROC / "meminfo").read_text().splitlines():
        name, _, rest = line.partition(":")
        if name in _MEMORY:
            found[_MEMORY[name]] = int(rest.split()[0]) * 1024
    used = found["total"] - found["available"]
    return found | {"used": used, "usedPercent": 100 * used / found["total"]}


def _cpus() -> list[dict[str, Any]]:
    cpus: list[dict[str, Any]] = []
    for line in (_PROC / "cpuinfo").read_text().splitlines():
        name, _, value = (part.strip() for part in line.partition(":"))
        if name == "processor":
            cpus.append({"cpu": int(value)})
        elif cpus and name in _CPU:
            cpus[-1][_CPU[name]] = _number(value) if _CPU[name] in _NUMBERS else value
        elif cpus and name == "flags":
            cpus[-1]["flags"] = value.split()
    return cpus


def _number(value: str) -> float | int:
    first = value.split()[0] if value else "0"
    return float(first) if "." in first else int(first)


def _host() -> dict[str, Any]:
    uptime = int(float((_PROC / "uptime").read_text().split()[0]))
    system = platform.freedesktop_os_release()
    kernel = os.uname()
    return {
        "hostname": socket.gethostname(),
        "uptime": uptime,
        "bootTime": int(time.time()) - uptime,
        "procs": sum(entry.name.isdigit() for entry in os.scandir(_PROC)),
        "os": kernel.sysname.lower(),
        "platform": system.get("ID", ""),
        "platformFamily": system.get("ID_LIKE", system.get("ID", "")),
        "platformVersion": system.get("VERSION_ID", ""),
        "kernelVersion": kernel.release,
        "kernelArch": kernel.machine,
        "virtualizationSystem": "",
        "virtualizationRole": "",
    }


def _disk() -> dict[str, Any]:
    volume = os.statvfs("/")
    total = volume.f_frsize * volume.f_blocks
    free = volume.f_frsize * volume.f_bavail
    used = total - volume.f_frsize * volume.f_bfree
    return {
        "path": "/",
        "total": total,
        "free": free,
        "used": used,
        "usedPercent": 100 * used / (used + free) if used + free else 0,
        "inodesTotal": volume.f_files,
        "inodesUsed": volume.f_files - volume.f_ffree,
        "inodesFree": volume.f_ffree,
    }
