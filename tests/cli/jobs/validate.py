"""Validates values against the schemas of an OpenAPI description.

Standard input is `{"components": ..., "cases": [[schema, value], ...]}`.
"""

import json
import sys

from jsonschema import Draft202012Validator

given = json.load(sys.stdin)
errors = [
    f"{error.message} in {json.dumps(value)}"
    for schema, value in given["cases"]
    for error in Draft202012Validator(
        {"components": given["components"], "allOf": [schema]}
    ).iter_errors(value)
]
sys.exit("\n".join(errors) or 0)
