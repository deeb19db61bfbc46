# A custom resource of the same shape as a task, in another group.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: onces.yardstick.io
spec:
  group: yardstick.io
  scope: Namespaced
  names: {kind: Once, plural: onces, singular: once}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            default: {}
            properties:
              ttl: {type: string}
              policy: {type: string, enum: [AtMostOnce, AtLeastOnce], default: AtMostOnce}
              retries: {type: integer}
              backoff: {type: string}
              backoffMax: {type: string}
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
