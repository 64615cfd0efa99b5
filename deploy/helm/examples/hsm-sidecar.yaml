# The vendor's library runs in a sidecar, behind p11-kit's server. Strongroom's image needs only p11-kit's client:
#   deploy/image/build --package p11-kit-modules --package libffi8
# p11-kit before version 0.25 does not forward AES mechanisms: see docs/hsm/vendors/software.md.
tls: { secretName: strongroom-tls }
seal:
  pkcs11:
    secretName: hsm-pin
    config: { lib: /usr/lib/x86_64-linux-gnu/pkcs11/p11-kit-client.so, token_label: strongroom, key_label: strongroom-seal }
extraInitContainers:
  - name: hsm
    # Kubernetes 1.29 and later: it starts before the server and stops after it.
    restartPolicy: Always
    image: registry.example.com/hsm-client
    command: [p11-kit, server, --foreground, --name, /run/hsm/socket, --provider, /opt/vendor/lib/libvendor.so, "pkcs11:token=strongroom"]
    volumeMounts: [{ name: hsm-socket, mountPath: /run/hsm }]
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
extraEnv:
  - { name: P11_KIT_SERVER_ADDRESS, value: "unix:path=/run/hsm/socket" }
extraVolumes: [{ name: hsm-socket, emptyDir: {} }]
extraVolumeMounts: [{ name: hsm-socket, mountPath: /run/hsm }]
