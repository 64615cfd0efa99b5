{{- define "strongroom.name" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 52 | trimSuffix "-" }}{{ else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 52 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- define "strongroom.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "strongroom.labels" -}}
{{ include "strongroom.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end }}

{{- define "strongroom.tlsSecret" -}}
{{- if .Values.tls.certManager.enabled }}{{ include "strongroom.name" . }}-tls{{ else }}{{ required "tls.secretName or tls.certManager.enabled is required" .Values.tls.secretName }}{{ end }}
{{- end }}

{{- define "strongroom.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Where and as whom all pods run. */}}
{{- define "strongroom.podSettings" -}}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- define "strongroom.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/* Formats a value as HCL. */}}
{{- define "strongroom.hcl" -}}
{{- if kindIs "string" . }}{{ . | quote }}{{ else }}{{ . | toJson }}{{ end }}
{{- end }}

{{/*
Refuses to delete a pod that is still a cluster member: it would remain a voter and count against the quorum. A node that was removed from the
cluster is not ready. Without an API server, as in `helm template`, `lookup` finds nothing and nothing is checked.
*/}}
{{- define "strongroom.checkScaleDown" -}}
{{- $name := include "strongroom.name" . }}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- $members := list }}
{{- range $ordinal := untilStep (int .Values.replicas) $current 1 }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $members = append $members $pod }}{{ end }}
{{- end }}
{{- end }}
{{- if $members }}
{{- fail (printf "scaling down would leave dead voters: first run `strongroom operator raft remove-peer` for %s (see docs/operations/kubernetes.md)" (join ", " $members)) }}
{{- end }}
{{- end }}
