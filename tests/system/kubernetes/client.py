"""Uses the resource `onces.$GROUP` through the official Python client, and prints what it sees."""
import os

from kubernetes import client, config, watch

config.load_kube_config()
api = client.CustomObjectsApi()
group, namespace = os.environ["GROUP"], os.environ["NS"]


def within(namespace):
    return group, "v1", namespace, "onces"


def create(name, namespace=namespace):
    metadata = {"name": name, "labels": {"seen": "yes"}}
    body = {"apiVersion": f"{group}/v1", "kind": "Once", "metadata": metadata, "spec": {"ttl": "1h"}}
    api.create_namespaced_custom_object(*within(namespace), body)


def patch(name, body):
    api.patch_namespaced_custom_object(*within(namespace), name, body)


def show(event):
    metadata = event["object"]["metadata"]
    print(event["type"], metadata["namespace"], metadata["name"], metadata["labels"], event["object"]["spec"])


def stream(function, *arguments, **options):
    return watch.Watch().stream(function, *arguments, label_selector="seen=yes", timeout_seconds=60, **options)


create("p")
here = stream(api.list_namespaced_custom_object, *within(namespace))
everywhere = stream(api.list_cluster_custom_object, group, "v1", "onces")
for step in [
    lambda: None,
    lambda: patch("p", {"spec": {"ttl": "2h"}}),
    lambda: patch("p", {"metadata": {"labels": {"seen": "no"}}}),
    lambda: patch("p", {"metadata": {"labels": {"seen": "yes"}}}),
    lambda: api.delete_namespaced_custom_object(*within(namespace), "p"),
]:
    step()
    show(next(here))
    show(next(everywhere))

client.CoreV1Api().create_namespace({"metadata": {"name": f"{namespace}3"}})
create("q", f"{namespace}3")
show(next(everywhere))

# A watch from an earlier version replays a deletion. Any server may return 410 instead, after which
# a client starts again.
for _ in range(20):
    create("r")
    version = api.list_cluster_custom_object(group, "v1", "onces")["metadata"]["resourceVersion"]
    deleted = api.delete_collection_namespaced_custom_object(*within(namespace), label_selector="seen")
    try:
        show(next(stream(api.list_cluster_custom_object, group, "v1", "onces", resource_version=version)))
        break
    except client.ApiException as error:
        assert error.status == 410, error
print(deleted["kind"], [item["metadata"]["name"] for item in deleted["items"]])

first = api.list_cluster_custom_object(group, "v1", "onces", limit=1)["metadata"]
create("s")
second = api.list_cluster_custom_object(group, "v1", "onces", limit=1, _continue=first["continue"])["metadata"]
print("pages have one version:", first["resourceVersion"] == second["resourceVersion"])
