{{- define "hstore.labels" -}}
{app.kubernetes.io/name: {{ include "hstore.name" . }}}
{{- end }}

{{- define "hstore.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-hstore") (contains "hstore" .Release.Name) }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,45}$" $name) }}
{{- fail (print $name " cannot name the pods; use a release name of up to 39 letters, digits and dashes that starts with a letter") }}
{{- end }}
{{- $name }}
{{- end }}

{{- define "hstore.pod" -}}
automountServiceAccountToken: false
# Kubernetes would otherwise set HSTORE_PORT and similar variables for the Service.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # `Always` would make the private keys group-readable at every mount.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "hstore.container" -}}
image: {{ .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  readOnlyRootFilesystem: true
{{- end }}

{{- define "hstore.job" -}}
{{ include "hstore.container" . }}
env:
  - {name: NAME, value: {{ include "hstore.name" . }}}
  - {name: DOMAIN, value: {{ include "hstore.name" . }}-peers.{{ .Release.Namespace }}.svc}
  - {name: REPLICAS, value: {{ quote .Values.replicas }}}
resources:
  requests: {cpu: 50m, memory: 32Mi}
  limits: {memory: 256Mi}
{{- end }}

{{/* The init container has the node's resources, because `recover` and `restore` run in it. */}}
{{- define "hstore.node" -}}
{{ include "hstore.container" . }}
resources: {{ toJson .Values.resources }}
volumeMounts:
  - {name: data, mountPath: /var/lib/hstore}
  - {name: secret, mountPath: /etc/hstore, readOnly: true}
  - {name: cluster, mountPath: /etc/cluster, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  {{- range .Values.volumeMounts }}
  - {{ toJson . }}
  {{- end }}
env:
  - name: HSTORE_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- range .Values.env }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
