apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: app
spec:
  template:
    spec:
      initContainers:
        - name: quorate
          env:
            - {name: QUORATE_CA_FILE, value: /etc/quorate/certs/ca.crt}
            - {name: QUORATE_CERT_FILE, value: /etc/quorate/certs/tls.crt}
            - {name: QUORATE_KEY_FILE, value: /etc/quorate/certs/tls.key}
      volumes:
        - name: quorate-certs
          # Replaces the Secret.
          secret: null
          csi:
            driver: csi.cert-manager.io
            readOnly: true
            volumeAttributes:
              csi.cert-manager.io/issuer-name: quorate
              # `cluster` as in the ConfigMap, and the name of the pod, which is also the name of the node.
              csi.cert-manager.io/uri-sans: quorate://shop/node/${POD_NAME}
              csi.cert-manager.io/key-usages: digital signature,server auth,client auth
              csi.cert-manager.io/duration: 2160h
              # Before `quorate doctor` and the alerts warn.
              csi.cert-manager.io/renew-before: 1080h
              # Lets the group of the pod read the key.
              csi.cert-manager.io/fs-group: "65532"
