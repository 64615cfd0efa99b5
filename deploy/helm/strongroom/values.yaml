# Settings of the chart. docs/containers.md goes through an installation; every key of the server's own configuration is in
# docs/reference/configuration.md.

image:
  repository: strongroom
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three tolerate the loss of one node, five that of two. One is for trying.
# Before lowering it, remove the surplus nodes from the cluster: see "Scaling" in docs/containers.md.
replicas: 3

clusterName: ""

tls:
  # A secret with tls.crt, tls.key and ca.crt. The certificate must be good for
  # *.<name>-peers.<namespace>.svc and for <name>.<namespace>.svc.
  secretName: ""
  # Instead: have cert-manager make that secret.
  certManager:
    enabled: false
    issuerRef: {}
    # More names that clients use.
    dnsNames: []

seal:
  # pkcs11: an HSM unseals every node. static: a key in a secret does, for trying; whoever has the secret can read everything.
  type: pkcs11
  pkcs11:
    # Settings of the stanza, by their names there.
    config: {}
    #  lib: /usr/lib/hsm/libvendor.so
    #  token_label: strongroom
    #  key_label: strongroom-seal
    # The PIN.
    secretName: ""
    secretKey: pin
  static:
    # 32 bytes, in hexadecimal or base64.
    secretName: ""
    secretKey: key
    keyId: "1"

# Added to the server's configuration as it stands, in HCL.
extraConfig: ""

# Addresses of load balancers and ingresses, whose word is taken for who their clients are.
trustedProxies: []

storage:
  size: 10Gi
  # Empty: the cluster's default. The disk's sync time bounds writes a second: take a local or a quick network one.
  className: ""

service:
  type: ClusterIP
  port: 8200
  annotations: {}

resources:
  requests:
    cpu: 250m
    memory: 256Mi
  limits:
    memory: 1Gi

# How the HSM's library gets in: an init container that copies it into a volume, a side-car that speaks to a device, files or sockets
# of the machine.
extraInitContainers: []
extraContainers: []
extraVolumes: []
extraVolumeMounts: []
extraEnv: []

# Locks the server's memory, so that no key is swapped. Needs a limit of locked memory that is high enough for it on the machines; leave it off
# where they have no swap, as most in Kubernetes.
lockMemory: false

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# `required`: never two of them on one machine. `preferred`: not if it can be helped.
spread: required

serviceAccount:
  annotations: {}

networkPolicy:
  # Lets nobody but the nodes themselves reach the cluster port.
  enabled: true
