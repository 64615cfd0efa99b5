{{- /*
Empty volumes may be lost ones, so no pod initializes by itself. This Job asks the first pod to, and only in an installation that says so.
It is not a post-install hook, because `--wait` runs those only once the pods are ready.
*/}}
{{- if and (.Values.selfInit).newCluster .Release.IsInstall }}
{{- $name := include "strongroom.name" . }}
{{- $_ := required "selfInit.newCluster requires initialize blocks in selfInit.config" .Values.selfInit.config }}
{{- range $hook, $deletion := dict "pre-install" "before-hook-creation" "pre-rollback" "before-hook-creation,hook-succeeded" }}
# The Job cannot start without this. A rollback to the first revision creates the Job again, so it deletes this first.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-self-init
  labels: {{- include "strongroom.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-delete-policy: {{ $deletion }}
data:
  STRONGROOM_ADDR: https://{{ $name }}-0.{{ $name }}-peers.{{ $.Release.Namespace }}.svc:8200
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-self-init
  labels: {{- include "strongroom.labels" . | nindent 4 }}
spec:
  # It retries while the first pod starts, but must not outlast the installation.
  activeDeadlineSeconds: 900
  backoffLimit: 20
  template:
    metadata:
      # Not the servers' labels, which the Services and the disruption budget select.
      labels:
        app.kubernetes.io/name: {{ .Chart.Name }}-self-init
        app.kubernetes.io/instance: {{ .Release.Name }}
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      {{- include "strongroom.podSettings" . | trim | nindent 6 }}
      containers:
        - name: self-init
          image: {{ include "strongroom.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # Recovery keys would end up in the pod's log.
          args: ["operator", "init", "-self", "-recovery-shares=0"]
          envFrom:
            - configMapRef:
                name: {{ $name }}-self-init
          env:
            - name: STRONGROOM_CACERT
              value: /run/strongroom/tls/ca.crt
          securityContext: {{- include "strongroom.containerSecurity" . | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: tls
              mountPath: /run/strongroom/tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: {{ include "strongroom.tlsSecret" . }}
            items:
              - key: ca.crt
                path: ca.crt
{{- end }}
