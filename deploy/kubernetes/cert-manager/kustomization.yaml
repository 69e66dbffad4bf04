# The sidecar of the parent directory, with certificates from cert-manager. Each pod gets its own, which is
# issued when the pod starts, renewed while it runs, and deleted with it. No Secret contains the keys of nodes.
#
# Needs cert-manager and its csi-driver (https://cert-manager.io/docs/usage/csi-driver/) in the cluster.
#
#   kubectl kustomize --load-restrictor LoadRestrictionsNone deploy/kubernetes/cert-manager | kubectl apply -f -
#
# It includes networkpolicy.yaml: add the traffic of the application to that first.
# docs/reference/certificates.md describes what a certificate must contain.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../sidecar.yaml
  - ../networkpolicy.yaml
  - authority.yaml
patches:
  - path: statefulset.yaml
