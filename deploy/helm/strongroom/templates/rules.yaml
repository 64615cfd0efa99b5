{{- $name := include "strongroom.name" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "strongroom.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
---
# Lets the Kubernetes auth method review service account tokens.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}-token-review
  labels: {{- include "strongroom.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:auth-delegator
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
---
# Lets the Kubernetes auth method read a namespace's labels, for roles with a namespace selector.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}-read-namespaces
  labels: {{- include "strongroom.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}-read-namespaces
  labels: {{- include "strongroom.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ .Release.Namespace }}-{{ $name }}-read-namespaces
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
---
# A drain evicts one node at a time, and none while another is not ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "strongroom.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "strongroom.selector" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "strongroom.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "strongroom.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: https
        {{- if (.Values.kmip).enabled }}
        - port: kmip
        {{- end }}
    - ports:
        - port: cluster
      from:
        - podSelector:
            matchLabels: {{- include "strongroom.selector" . | nindent 14 }}
{{- end }}
{{- if .Values.tls.certManager.enabled }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "strongroom.labels" . | nindent 4 }}
spec:
  secretName: {{ include "strongroom.tlsSecret" . }}
  issuerRef: {{- toYaml (required "tls.certManager.issuerRef is required" .Values.tls.certManager.issuerRef) | nindent 4 }}
  usages: [server auth, client auth]
  dnsNames:
    - "*.{{ $name }}-peers.{{ .Release.Namespace }}.svc"
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.cluster.local
    {{- with .Values.tls.certManager.dnsNames }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
