{{- $name := include "packhorse.name" . }}
{{- $domain := include "packhorse.domain" . }}
{{- $replicas := include "packhorse.replicas" . | int }}
{{- $mode := .Values.mode }}
{{- $listen := .Values.listenAddress }}
{{- $nodePort := ternary 5671 5672 .Values.tls.betweenNodes }}
{{- $operator := .Values.postgres.cloudNativePG }}
{{- $database := or .Values.postgres.existingSecret (and $operator (print $operator "-app")) }}
{{- $databaseCA := or .Values.postgres.caSecret (and $operator (print $operator "-ca")) }}
{{- if eq $mode "replica-set" }}{{ include "packhorse.checkReplicaSet" . }}{{ end }}
{{- if and (eq $mode "ha") (not $database) }}{{ fail "mode ha needs postgres.existingSecret or postgres.cloudNativePG" }}{{ end }}
{{- if and (eq $mode "single") (gt $replicas 1) }}{{ fail (printf "mode single has 1 replica, got %d; use replica-set, ha or cluster" $replicas) }}{{ end }}
{{- if and .Values.tls.betweenNodes (not .Values.tls.existingSecret) }}{{ fail "tls.betweenNodes needs tls.existingSecret" }}{{ end }}
{{- $secrets := dict "auth" (dict "secretName" (or .Values.auth.existingSecret $name)) }}
{{- with .Values.tls.existingSecret }}{{ $_ := set $secrets "tls" (dict "secretName" .) }}{{ end }}
{{- with $database }}{{ $_ := set $secrets "postgres" (dict "secretName" . "items" (list (dict "key" $.Values.postgres.urlKey "path" "url"))) }}{{ end }}
{{- with $databaseCA }}{{ $_ := set $secrets "postgres-ca" (dict "secretName" . "items" (list (dict "key" "ca.crt" "path" "ca.crt"))) }}{{ end }}
{{- range .Values.extraSecrets }}{{ $_ := set $secrets (print "secrets/" .) (dict "secretName" .) }}{{ end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "packhorse.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-pods
  replicas: {{ $replicas }}
  # A node may need another one to become ready, and a replica set is founded only when all members answer.
  podManagementPolicy: Parallel
  {{- if eq $mode "replica-set" }}
  # A member is ready once it votes and has caught up. An update then lets clients settle before it stops the next one.
  minReadySeconds: 10
  {{- end }}
  selector:
    matchLabels: {{- include "packhorse.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "packhorse.labels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- with .Values.serviceAccount.name }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ or .Values.terminationGracePeriodSeconds 45 }}
      # Variables such as PACKHORSE_PORT would be read as settings.
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "packhorse.selector" . | nindent 20 }}
      {{- end }}
      {{- if not (kindIs "invalid" .Values.topologySpreadConstraints) }}
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      {{- else if gt $replicas 1 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "packhorse.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: packhorse
          image: {{ print .Values.image.repository ":" (or .Values.image.tag .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - serve
            - --config=/run/packhorse/config/packhorse.toml
            - --node={{ has $mode (list "replica-set" "cluster") | ternary "$(POD_NAME)" $name }}
            - --listen={{ $listen }}:5672
            - --http={{ $listen }}:8672
            {{- if .Values.tls.existingSecret }}
            - --listen-tls={{ $listen }}:5671
            - --listen-auto-tls={{ $listen }}:61617
            - --https={{ $listen }}:8671
            - --tls-cert=/run/packhorse/tls/tls.crt
            - --tls-key=/run/packhorse/tls/tls.key
            {{- else }}
            - --listen-auto={{ $listen }}:61616
            {{- end }}
            {{- if $database }}
            - --set=store.url_file=/run/packhorse/postgres/url
            - --set=store.replication={{ .Values.postgres.replication }}
            {{- else }}
            - --data=/var/lib/packhorse/data
            {{- end }}
            {{- if eq $mode "replica-set" }}
            - --replicas={{ include "packhorse.members" . }}
            - --set=replication.listen={{ $listen }}:5680
            - --set=replication.secret_file=/run/packhorse/auth/{{ include "packhorse.replicationKey" . }}
            {{- with .Values.auth.previousReplicationKey }}
            - --set=replication.previous_secret_file=/run/packhorse/auth/{{ . }}
            {{- end }}
            {{- else if ne $mode "single" }}
            - --advertise=$(POD_NAME).{{ $domain }}:{{ $nodePort }}
            {{- if .Values.tls.betweenNodes }}
            - --set=cluster.ca_file=/run/packhorse/tls/ca.crt
            {{- end }}
            {{- if not $database }}
            - --cluster={{ $name }}
            - --set=cluster.secret_file=/run/packhorse/auth/cluster-secret
            {{- range until (min $replicas 3 | int) }}
            - --join={{ $name }}-{{ . }}.{{ $domain }}:{{ $nodePort }}
            {{- end }}
            {{- end }}
            {{- end }}
            {{- include "packhorse.settings" (list "" .Values.settings) | indent 12 }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PACKHORSE_AUTH__ADMIN_PASSWORD_FILE, value: /run/packhorse/auth/admin-password}
            - {name: PACKHORSE_BROKER__WATCH_FILES_MS, value: 2s}
            {{- if .Values.auth.allowPlaintext }}
            - {name: PACKHORSE_AUTH__ALLOW_PLAINTEXT, value: "true"}
            {{- end }}
            {{- if $database }}
            - {name: PACKHORSE_STORE__START_TIMEOUT_MS, value: 5min}
            {{- end }}
            {{- if $databaseCA }}
            - {name: PGSSLROOTCERT, value: /run/packhorse/postgres-ca/ca.crt}
            {{- end }}
          ports:
            {{- range $port, $number := merge (dict "amqp" 5672 "http" 8672) (include "packhorse.ports" . | fromYaml) }}
            - {name: {{ $port }}, containerPort: {{ $number }}}
            {{- end }}
            {{- if eq $mode "replica-set" }}
            - {name: replication, containerPort: 5680}
            {{- end }}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 180
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            # Rolling updates and the disruption budget must count a standby as available, but not a member that only relays.
            httpGet: {path: {{ eq $mode "ha" | ternary "/readyz?standby=ok" "/readyz" | quote }}, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          {{- if and (eq $mode "replica-set") (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
          # The Service must have dropped the pod by the time that its clients reconnect.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /run/packhorse/config, readOnly: true}
            {{- range $path, $_ := $secrets }}
            - {name: {{ regexReplaceAll "[/.]" $path "-" }}, mountPath: /run/packhorse/{{ $path }}, readOnly: true}
            {{- end }}
            {{- if .Values.serviceAccount.mountToken }}
            - {name: service-account, mountPath: /run/packhorse/service-account, readOnly: true}
            {{- end }}
            {{- if not $database }}
            - {name: data, mountPath: /var/lib/packhorse}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- range $path, $secret := $secrets }}
        - {name: {{ regexReplaceAll "[/.]" $path "-" }}, secret: {{ set $secret "defaultMode" 0440 | toJson }}}
        {{- end }}
        {{- if .Values.serviceAccount.mountToken }}
        - name: service-account
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: {path: token, audience: {{ quote .Values.serviceAccount.audience }}}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
  {{- if not $database }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.persistence.size }}}}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
