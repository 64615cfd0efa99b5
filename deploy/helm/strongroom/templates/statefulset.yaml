{{- $name := include "strongroom.name" . }}
{{- $seal := get .Values.seal .Values.seal.type }}
{{- include "strongroom.checkScaleDown" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "strongroom.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # All pods start together, and join the one that is initialized.
  podManagementPolicy: Parallel
  # One pod at a time, each when the previous one is ready.
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels: {{- include "strongroom.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "strongroom.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # A changed configuration restarts the nodes.
        checksum/config: {{ include (print $.Template.BasePath "/config.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      # The shutdown delay, and time to transfer the vote and leadership, finish requests in flight and flush.
      terminationGracePeriodSeconds: {{ add (.Values.shutdownDelaySeconds | default 5) 90 }}
      {{- include "strongroom.podSettings" . | trim | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "strongroom.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "strongroom.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "strongroom.selector" . | nindent 14 }}
      {{- with .Values.extraInitContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: strongroom
          image: {{ include "strongroom.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["server", "-config=/etc/strongroom/strongroom.hcl"]
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: STRONGROOM_RAFT_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: STRONGROOM_API_ADDR
              value: "https://$(STRONGROOM_RAFT_NODE_ID).{{ $name }}-peers.$(POD_NAMESPACE).svc:8200"
            - name: STRONGROOM_CLUSTER_ADDR
              value: "https://$(STRONGROOM_RAFT_NODE_ID).{{ $name }}-peers.$(POD_NAMESPACE).svc:8201"
            # Nothing signals a pod when its secret changes. This is not in the ConfigMap, which pods of an older image must still load.
            - name: STRONGROOM_TLS_AUTO_RELOAD
              value: "true"
            # For `kubectl exec … -- strongroom status`.
            - name: STRONGROOM_ADDR
              value: "https://$(STRONGROOM_RAFT_NODE_ID).{{ $name }}-peers.$(POD_NAMESPACE).svc:8200"
            - name: STRONGROOM_CACERT
              value: /run/strongroom/tls/ca.crt
            # `strongroom login` stores its token here. The root is read-only, and /tmp is in memory.
            - name: HOME
              value: /tmp
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with (.Values.selfInit).secretName }}
          envFrom:
            - secretRef:
                name: {{ . }}
                optional: true
          {{- end }}
          ports:
            - name: https
              containerPort: 8200
            - name: cluster
              containerPort: 8201
            {{- if (.Values.kmip).enabled }}
            - name: kmip
              containerPort: 5696
            {{- end }}
          securityContext: {{- include "strongroom.containerSecurity" . | nindent 12 }}
          # Fails only if the process does not respond. A restart does not fix a seal, a lost quorum or an unavailable HSM.
          livenessProbe:
            httpGet:
              scheme: HTTPS
              port: https
              path: /v1/sys/health?standbyok=true&sealedcode=200&uninitcode=200&removedcode=200&haunhealthycode=200&drsecondarycode=200
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means unsealed and in contact with a leader. A node fails this probe as soon as it begins to shut down.
          # The nodes of a DR secondary are ready too: a rolling update waits for that, and operators reach them through the service.
          readinessProbe:
            httpGet:
              scheme: HTTPS
              port: https
              path: /v1/sys/health?standbyok=true&drsecondarycode=200
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/strongroom
            - name: config
              mountPath: /etc/strongroom
              readOnly: true
            - name: tls
              mountPath: /run/strongroom/tls
              readOnly: true
            - name: seal
              mountPath: /run/strongroom/seal
              readOnly: true
            - name: tmp
              mountPath: /tmp
            {{- if (.Values.plugins).volume }}
            - name: plugins
              mountPath: /opt/strongroom/plugins
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
        - name: tls
          secret:
            secretName: {{ include "strongroom.tlsSecret" . }}
        - name: seal
          secret:
            secretName: {{ required (printf "seal.%s.secretName is required" .Values.seal.type) $seal.secretName }}
            defaultMode: 0440
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: 64Mi
        {{- with (.Values.plugins).volume }}
        - name: plugins
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "strongroom.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
