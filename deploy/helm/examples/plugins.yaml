# External plugins. Your image with their programs copies them into a volume. Keep the old versions in it until no mount uses them.
# The server's image has no shell or interpreter, so a plugin must be a compiled program.
tls: { secretName: strongroom-tls }
seal:
  type: static
  static: { secretName: seal-key }
plugins:
  volume: { emptyDir: {} }
extraInitContainers:
  - name: plugins
    image: registry.example.com/vault-plugins
    command: [cp, -r, /plugins/., /volume/]
    volumeMounts: [{ name: plugins, mountPath: /volume }]
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
