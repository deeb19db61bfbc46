"""Reads a manifest of Kubernetes for the tests beside this file.

manifest.py values FILE    prints each value with its path, such as
                           StatefulSet/once/spec/replicas<TAB>3
manifest.py check FILE     checks it against the schemas of Kubernetes. PyPI has them:
                           pip install kubernetes-validate
manifest.py restricted FILE   checks the pods as a namespace with the level `restricted` does
"""

import sys

import yaml


def values(node, path):
    if isinstance(node, dict) and node:
        for key, child in node.items():
            yield from values(child, f"{path}/{key}")
    elif isinstance(node, list) and node:
        for index, child in enumerate(node):
            # What has a name is found by its name.
            named = child if isinstance(child, dict) else {}
            key = named.get("name") or named.get("metadata", {}).get("name", index)
            yield from values(child, f"{path}/{key}")
    else:
        yield path, node


def pods(node, path=""):
    """Each pod of a document, with its path."""
    if isinstance(node, dict):
        if "containers" in node:
            yield path, node
        for key, child in node.items():
            yield from pods(child, f"{path}/{key}")


# https://kubernetes.io/docs/concepts/security/pod-security-standards/
VOLUMES = {
    "configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "persistentVolumeClaim", "projected", "secret",
}


def refusals(pod):
    """Why a namespace with the level `restricted` refuses a pod."""
    for name in ("hostNetwork", "hostPID", "hostIPC"):
        if pod.get(name):
            yield name
    for volume in pod.get("volumes", []):
        if not VOLUMES & volume.keys():
            yield f"volume {volume['name']}"
    for container in pod["containers"] + pod.get("initContainers", []):
        own = container.get("securityContext", {})
        both = pod.get("securityContext", {}) | own
        rules = {
            "privileged": not own.get("privileged"),
            "allowPrivilegeEscalation": own.get("allowPrivilegeEscalation") is False,
            "runAsNonRoot": both.get("runAsNonRoot") is True,
            "runAsUser": both.get("runAsUser") != 0,
            "seccompProfile": both.get("seccompProfile", {}).get("type") in ("RuntimeDefault", "Localhost"),
            "drop": "ALL" in own.get("capabilities", {}).get("drop", []),
            "add": set(own.get("capabilities", {}).get("add", [])) <= {"NET_BIND_SERVICE"},
            "hostPort": not any(port.get("hostPort") for port in container.get("ports", [])),
        }
        yield from (f"{container['name']}: {rule}" for rule, holds in rules.items() if not holds)


def main():
    subcommand, file = sys.argv[1:]
    with open(file, encoding="utf-8") as text:
        documents = list(yaml.safe_load_all(text))
    if subcommand == "values":
        for document in documents:
            name = document["metadata"]["name"]
            for path, value in values(document, f"{document['kind']}/{name}"):
                print(path, str(value).replace("\n", "\\n"), sep="\t")
        return
    if subcommand == "restricted":
        found = [(path, pod) for document in documents for path, pod in pods(document)]
        errors = [f"{path}: {why}" for path, pod in found for why in refusals(pod)]
        sys.exit("\n".join(errors) if errors else 0 if found else "there are no pods")
    import kubernetes_validate

    version = kubernetes_validate.latest_version()
    for document in documents:
        kubernetes_validate.validate(document, version, strict=True)
    print(f"{len(documents)} documents are as Kubernetes {version} wants them")


main()
