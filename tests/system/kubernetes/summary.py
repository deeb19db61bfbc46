"""Prints what clients have set in the object on standard input, and which of them owns each field."""
import json
import sys


def paths(fields, prefix=""):
    for key, inner in fields.items():
        path = f"{prefix}.{key[2:]}"
        if inner:
            yield from paths(inner, path)
        # Kubernetes also records the owners of the maps, which cause no conflicts.
        elif key != "." and path not in [".spec", ".metadata.labels", ".metadata.annotations"]:
            yield path


resource = json.load(sys.stdin)
metadata = resource["metadata"]
kept = {key: metadata.get(key) for key in ["labels", "annotations", "generation"]}
print(json.dumps([kept, resource["spec"]], sort_keys=True))
owners = [(it["manager"], it["operation"], sorted(paths(it.get("fieldsV1", {}))))
          for it in metadata.get("managedFields", [])]
for owner in sorted(owners):
    if owner[2]:
        print("  ", *owner)
