"""Opens watches as one user until the voter refuses one, then runs a command as another user."""
import http.client
import ssl
import subprocess
import sys

context = ssl.create_default_context(cafile="ca.crt")
context.verify_flags &= ~ssl.VERIFY_X509_STRICT
headers = {"Authorization": "Bearer token-of-maria", "Impersonate-User": "rob"}
watches = []
while True:
    connection = http.client.HTTPSConnection("192.0.2.1", 6443, context=context)
    connection.request("GET", "/apis/konductor.io/v1/namespaces/shop/onces?watch=1", headers=headers)
    response = connection.getresponse()
    if response.status != 200:
        break
    watches.append(response)
print(len(watches), response.status, response.headers["Retry-After"], flush=True)
subprocess.run(sys.argv[1:], check=True, stdout=sys.stderr)
print(sum(b'"ADDED"' in watch.readline() for watch in watches))
