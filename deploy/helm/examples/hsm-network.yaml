# A network HSM. Your image with the vendor's client copies the library into a volume. A secret holds the client's settings and keys.
tls: { secretName: strongroom-tls }
seal:
  pkcs11:
    secretName: hsm-pin
    config: { lib: /usr/lib/hsm/libvendor.so, token_label: strongroom, key_label: strongroom-seal }
extraInitContainers:
  - name: hsm-library
    image: registry.example.com/hsm-client
    command: [cp, -r, /opt/vendor/lib/., /library/]
    volumeMounts: [{ name: hsm-library, mountPath: /library }]
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
extraEnv:
  - { name: LD_LIBRARY_PATH, value: /usr/lib/hsm }
extraVolumes:
  - { name: hsm-library, emptyDir: {} }
  - { name: hsm-client, secret: { secretName: hsm-client } }
extraVolumeMounts:
  - { name: hsm-library, mountPath: /usr/lib/hsm, readOnly: true }
  - { name: hsm-client, mountPath: /etc/vendor, readOnly: true }
