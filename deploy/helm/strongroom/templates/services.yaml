{{- $name := include "strongroom.name" . }}
# For clients: every node that is ready serves reads and writes.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "strongroom.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "strongroom.selector" . | nindent 4 }}
  ports:
    - name: https
      port: {{ .Values.service.port }}
      targetPort: https
    {{- if (.Values.kmip).enabled }}
    - name: kmip
      port: {{ .Values.kmip.port | default 5696 }}
      targetPort: kmip
    {{- end }}
---
# Gives each pod a DNS name, even if it is not ready. Nodes use it to find each other, and operators to initialize.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {{- include "strongroom.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "strongroom.selector" . | nindent 4 }}
  ports:
    - name: https
      port: 8200
      targetPort: https
    - name: cluster
      port: 8201
      targetPort: cluster
