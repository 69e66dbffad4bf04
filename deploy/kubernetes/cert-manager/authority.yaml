# The cluster's own certificate authority. Anyone who may use the issuer `quorate` or read the Secret
# `quorate-ca` can join the cluster, so do not use them for anything else.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quorate-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-ca
spec:
  isCA: true
  commonName: quorate authority of shop
  secretName: quorate-ca
  duration: 87600h
  # With a new key, renewed nodes and the others would refuse each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: quorate-self-signed, kind: Issuer}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quorate
spec:
  ca: {secretName: quorate-ca}
---
# For an administrator, for commands like `quorate ring status --connect HOST:7479`. A node outside the
# StatefulSet needs a similar certificate, for quorate://shop/node/NAME and with the usage `server auth` too.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-admin
spec:
  secretName: quorate-admin
  uris: ["quorate://shop/admin/ops"]
  usages: [digital signature, client auth]
  duration: 720h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: quorate, kind: Issuer}
