{{- $name := include "hstore.name" . }}
{{- $auth := default dict .Values.auth }}
{{- $hadUsers := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-size") | dig "data" "users" "" }}
{{- if or $auth.users $auth.roles (and $hadUsers (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name))) }}
{{- $accounts := dict "users" dict "roles" dict }}
{{- /* `false` omits a user or a role, because Helm ignores a null in reused values. */}}
{{- range $role, $permissions := $auth.roles }}
{{- if kindIs "slice" $permissions }}{{ $_ := set $accounts.roles $role $permissions }}{{ end }}
{{- end }}
{{- range $user, $values := $auth.users }}
{{- if kindIs "map" $values }}
{{- range $values.roles }}
{{- if not (or (has . (list "root" "hstore:backup")) (hasKey $accounts.roles .)) }}{{ fail (printf "the user %s has the role %s; add it to auth.roles" $user .) }}{{ end }}
{{- end }}
{{- $fields := dict "roles" (default list $values.roles) }}
{{- if $values.passwordSecret }}{{ $_ := set $fields "password_file" (print "/etc/passwords/" $user) }}{{ end }}
{{- $_ := set $accounts.users $user $fields }}
{{- end }}
{{- end }}
{{- if ne (include "hstore.certificates" .) "generated" }}
{{- if not ($accounts.users.root).password_file }}{{ fail "authentication needs an administrator; set auth.users.root.passwordSecret" }}{{ end }}
{{- $_ := set $accounts.users "hstore-chart" (dict "roles" (list "root") "password_file" "/etc/hstore/secret") }}
{{- end }}
{{- $arguments := dict "chart" . "script" "apply-users" "users" $auth.users "accounts" $accounts "id" "" }}
{{- $id := print .Release.Revision (include "hstore.adminPod" $arguments) .Values.podLabels | sha256sum | trunc 8 -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-users
data:
  .job: {{ quote $id }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-users-{{ $id }}
{{- if eq (include "hstore.certificates" .) "generated" }}
  # While this job exists, the first volume cannot be deleted.
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: 1800
  ttlSecondsAfterFinished: 60
{{- else }}
# A hook would wait for the pods, which wait for this job.
spec:
{{- end }}
  # A failing job stays visible, and finishes once its cause is removed.
  backoffLimit: 10000
  template:
    metadata: {labels: {{ merge (dict "app.kubernetes.io/name" (print $name "-users")) (default dict .Values.podLabels) | toJson }}}
    spec:
      restartPolicy: OnFailure
      {{- include "hstore.adminPod" (set $arguments "id" $id) | nindent 6 }}
{{- end }}
