# See docs/operations/kubernetes.md for the installation, and docs/reference/configuration.md for the server's settings.

image:
  repository: strongroom
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three nodes tolerate the loss of one, and five the loss of two. Use one only for evaluation.
# Before lowering it, remove the surplus nodes from the cluster: see "Scaling" in docs/operations/kubernetes.md.
replicas: 3

clusterName: ""

tls:
  # A secret with tls.crt, tls.key and ca.crt. The certificate needs the SANs
  # *.<name>-peers.<namespace>.svc and <name>.<namespace>.svc. A renewal needs no restart.
  secretName: ""
  # Alternatively, let cert-manager create that secret.
  certManager:
    enabled: false
    issuerRef: {}
    # Additional SANs for names that clients use.
    dnsNames: []

seal:
  # pkcs11: auto-unseal with an HSM. static: a key in a secret, for evaluation; anyone with it and a volume can read everything.
  type: pkcs11
  pkcs11:
    # Settings of the seal "pkcs11" stanza.
    config: {}
    #  lib: /usr/lib/hsm/libvendor.so
    #  token_label: strongroom
    #  key_label: strongroom-seal
    # The secret that holds the PIN.
    secretName: ""
    secretKey: pin
  static:
    # The secret that holds the key: 32 bytes, in hexadecimal or base64.
    secretName: ""
    secretKey: key
    keyId: "1"

selfInit:
  # `initialize` blocks in HCL, which set up a new cluster without a root token. They are stored in a ConfigMap. See examples/self-init.yaml.
  config: ""
  # A secret whose keys become environment variables, for passwords in those blocks. It can be deleted afterwards.
  secretName: ""
  # Makes `helm install` run the blocks. Pass it with --set: kept in a file, it turns a reinstallation after lost volumes into a new, empty cluster.
  newCluster: false

# HCL to append to the server's configuration.
extraConfig: ""

# Addresses of the load balancers and ingresses whose X-Forwarded-For header is trusted.
trustedProxies: []

# How long a stopping pod keeps serving after its health check fails. The default covers a kube-proxy that updates its rules every 10 seconds.
# A load balancer or ingress may need longer: see docs/operations/load-balancing.md. The pod's grace period is 90 seconds longer.
# 0 omits the setting, so the server's 5 seconds apply. Use 0 while any pod runs version 0.3.0 or earlier, which refuses it.
shutdownDelaySeconds: 15

storage:
  size: 10Gi
  # Empty: the default storage class. Sync latency limits write throughput, so use local SSDs or fast network volumes.
  className: ""

service:
  type: ClusterIP
  port: 8200
  annotations: {}

kmip:
  # Adds a listener "kmip" to every pod, and its port to the service: see docs/secrets/kmip.md. Needs an image of version 0.4.0 or later.
  enabled: false
  # The path of the KMIP secrets engine, including its namespace.
  mount: kmip
  # The port of the service.
  port: 5696

plugins:
  # A volume source with the programs of external plugins, such as `image:`, or `emptyDir: {}` that an init container fills: see examples/plugins.yaml.
  # The volume is named `plugins`, and becomes plugin_directory. Plugins share the pod's memory limit, so add about 50 MiB for each.
  volume: {}

resources:
  requests:
    cpu: 250m
    memory: 256Mi
  limits:
    memory: 1Gi

# Use these to provide the HSM's library: an init container that copies it into a volume, a sidecar that accesses a device,
# or files and sockets of the host.
extraInitContainers: []
extraContainers: []
extraVolumes: []
extraVolumeMounts: []
extraEnv: []

# Locks the server's memory, so that keys are never swapped. The hosts need a high enough memlock limit. Leave it off
# if they have no swap.
lockMemory: false

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Pod anti-affinity. `required`: never two pods on one host. `preferred`: avoid it if possible.
spread: required

serviceAccount:
  annotations: {}

networkPolicy:
  # Allows only the cluster's own pods to reach the cluster port.
  enabled: true
