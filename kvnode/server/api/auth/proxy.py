"""Chooses the forward proxy for a request to an identity provider.

An auth method must opt in. Many hosts set ``HTTPS_PROXY`` for other programs, and that proxy may not reach an
internal provider. aiohttp's ``trust_env`` is not used, because it would also send credentials from
``~/.netrc``.
"""

from urllib.parse import urlsplit
from urllib.request import getproxies_environment, proxy_bypass


def proxy_for(url: str) -> str | None:
    """Return the proxy that ``HTTPS_PROXY``, ``HTTP_PROXY`` and ``NO_PROXY`` select for a valid URL."""
    parts = urlsplit(url)
    proxy = getproxies_environment().get(parts.scheme)
    if not proxy or proxy_bypass(parts.netloc.rpartition("@")[2]):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def advice_for(url: str, *, uses_proxy: bool) -> str:
    """Return a suffix for the error of a failed request. It omits the proxy, which may have a password."""
    variable = f"{urlsplit(url).scheme.upper()}_PROXY"
    if proxy_for(url) is None:
        return f"; the node has no {variable} for this host" if uses_proxy else ""
    if uses_proxy:
        return f"; the request used the proxy in {variable}"
    return f"; the node has {variable}, so the auth method may need UseProxy: true in its Config"
