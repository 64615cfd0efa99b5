{{- $name := include "strongroom.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "strongroom.labels" . | nindent 4 }}
data:
  strongroom.hcl: |
    {{- with .Values.clusterName }}
    cluster_name = {{ . | quote }}
    {{- end }}
    disable_mlock = {{ not .Values.lockMemory }}
    log_format    = "json"
    {{- /* The server refuses the setting before version 0.4.0, and if it appears twice. */}}
    {{- $isOld := regexMatch `^v?0\.[1-3]\.` (toString .Values.image.tag) }}
    {{- $isSet := regexMatch `(?m)^\s*shutdown_delay\b` (toString .Values.extraConfig) }}
    {{- if and .Values.shutdownDelaySeconds (not $isOld) (not $isSet) }}
    shutdown_delay = "{{ int .Values.shutdownDelaySeconds }}s"
    {{- end }}
    {{- if (.Values.plugins).volume }}
    plugin_directory = "/opt/strongroom/plugins"
    {{- end }}

    listener "tcp" {
      address         = "[::]:8200"
      cluster_address = "[::]:8201"
      tls_cert_file   = "/run/strongroom/tls/tls.crt"
      tls_key_file    = "/run/strongroom/tls/tls.key"
      {{- with .Values.trustedProxies }}
      x_forwarded_for_authorized_addrs = {{ . | toJson }}
      {{- end }}
    }
    {{- if (.Values.kmip).enabled }}

    listener "kmip" {
      address = "[::]:5696"
      mount   = {{ .Values.kmip.mount | default "kmip" | quote }}
    }
    {{- end }}

    # Names and addresses of a node come from the environment. Nothing here depends on the number of nodes, so adding one restarts no other.
    storage "raft" {
      path = "/var/lib/strongroom"
      retry_join {
        auto_join             = "provider=dns name={{ $name }}-peers.{{ .Release.Namespace }}.svc"
        leader_tls_servername = "{{ $name }}.{{ .Release.Namespace }}.svc"
        leader_ca_cert_file   = "/run/strongroom/tls/ca.crt"
      }
    }
    {{ if eq .Values.seal.type "pkcs11" }}
    seal "pkcs11" {
      {{- range $key, $value := required "seal.pkcs11.config is required, with at least lib, token_label and key_label" .Values.seal.pkcs11.config }}
      {{ $key }} = {{ include "strongroom.hcl" $value }}
      {{- end }}
      pin = "file:///run/strongroom/seal/{{ .Values.seal.pkcs11.secretKey }}"
    }
    {{- else }}
    seal "static" {
      current_key_id = {{ .Values.seal.static.keyId | quote }}
      current_key    = "file:///run/strongroom/seal/{{ .Values.seal.static.secretKey }}"
    }
    {{- end }}
    {{- with .Values.extraConfig }}

    {{- . | nindent 4 }}
    {{- end }}
    {{- with (.Values.selfInit).config }}

    {{- . | nindent 4 }}
    {{- end }}
