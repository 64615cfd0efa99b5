# An HSM in each host, all with the same key. A device plugin passes it to the pod (a hostPath would need a privileged pod), and
# user 65532 must be able to open it. Add the library to an image that you derive from Strongroom's.
image: { repository: registry.example.com/strongroom-with-library }
tls: { secretName: strongroom-tls }
seal:
  pkcs11:
    secretName: hsm-pin
    config: { lib: /usr/lib/hsm/libvendor.so, token_label: strongroom, key_label: strongroom-seal }
resources:
  limits: { example.com/hsm: 1 }
