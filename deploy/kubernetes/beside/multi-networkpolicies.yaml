# The Network Plumbing Working Group's MultiNetworkPolicy CRD, for clusters that do not have it yet.
# Other software may use it too, so it is not removed with Weave Net.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: multi-networkpolicies.k8s.cni.cncf.io
spec:
  group: k8s.cni.cncf.io
  scope: Namespaced
  names:
    kind: MultiNetworkPolicy
    listKind: MultiNetworkPolicyList
    plural: multi-networkpolicies
    singular: multi-networkpolicy
    shortNames: [multi-policy]
  versions:
    - name: v1beta1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: A NetworkPolicy for the networks listed in the k8s.v1.cni.cncf.io/policy-for annotation.
          type: object
          properties:
            spec:
              description: As in a NetworkPolicy of networking.k8s.io/v1.
              type: object
              required: [podSelector]
              properties:
                podSelector: { type: object, x-kubernetes-preserve-unknown-fields: true }
                policyTypes: { type: array, items: { type: string } }
                ingress:
                  {
                    type: array,
                    items: { type: object, x-kubernetes-preserve-unknown-fields: true },
                  }
                egress:
                  {
                    type: array,
                    items: { type: object, x-kubernetes-preserve-unknown-fields: true },
                  }
