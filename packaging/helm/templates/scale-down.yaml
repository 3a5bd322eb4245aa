{{- if .Values.managedScaling }}
{{- $name := include "hstore.name" . }}
{{- $size := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-size") }}
{{- $voters := dig "data" "replicas" "0" $size | int }}
{{- $read := dig "data" "readReplicas" "0" $size | int }}
{{- $shrinks := or (gt $voters (int .Values.replicas)) (gt $read (include "hstore.readReplicas" . | int)) }}
{{- if and .Release.IsInstall $shrinks (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
{{- fail (printf "the retained volumes hold a cluster of %d; install with --set replicas=%d,readReplicas.count=%d, and then scale down" (add $voters $read) $voters $read) }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  annotations:
    # Other upgrades must work without a quorum. A rollback is not rendered again, so it always checks.
    helm.sh/hook: pre-rollback{{ if $shrinks }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  # A job that starts after Helm has given up would remove members whose pods stay.
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 600
  template:
    metadata: {{ include "hstore.jobMetadata" (list . dict) }}
    spec:
      restartPolicy: Never
      {{- include "hstore.adminPod" (dict "chart" . "script" "scale-down" "users" (pick (default dict (.Values.auth).users) "root")) | nindent 6 }}
{{- end }}
