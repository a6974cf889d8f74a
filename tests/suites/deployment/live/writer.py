"""Write the keys w/0, w/1 and so on until stdin closes. Print the counts of successes and failures.

Usage: python writer.py ADDRESS TOKEN CA_FILE
"""

import http.client
import select
import ssl
import sys


def main(address: str, token: str, ca_file: str) -> None:
    context = ssl.create_default_context(cafile=ca_file or None)
    context.check_hostname = False  # the address is a Service's cluster IP
    acknowledged = failed = 0
    while not select.select([sys.stdin], [], [], 0.2)[0]:
        connection = (
            http.client.HTTPSConnection(address, 8500, timeout=20, context=context)
            if ca_file
            else http.client.HTTPConnection(address, 8500, timeout=20)
        )
        try:
            connection.request("PUT", f"/v1/kv/w/{acknowledged}", "x", {"X-Consul-Token": token})
            is_stored = connection.getresponse().read() == b"true"
        except OSError, http.client.HTTPException:
            is_stored = False
        connection.close()
        acknowledged += is_stored
        failed += not is_stored
    print(acknowledged, failed)


if __name__ == "__main__":
    main(*sys.argv[1:])
