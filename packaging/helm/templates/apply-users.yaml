{{- $name := include "hstore.name" . }}
{{- $auth := default dict .Values.auth }}
{{- $hadUsers := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-size") | dig "data" "users" "" }}
{{- if or $auth.users $auth.roles (and $hadUsers (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name))) }}
{{- $accounts := dict "users" dict "roles" dict }}
{{- /* A null removes a user or a role from reused values. */}}
{{- range $role, $permissions := $auth.roles }}
{{- if kindIs "slice" $permissions }}{{ $_ := set $accounts.roles $role $permissions }}{{ end }}
{{- end }}
{{- range $user, $values := $auth.users }}
{{- if kindIs "map" $values }}
{{- range $values.roles }}
{{- if not (or (eq . "root") (hasKey $accounts.roles .)) }}{{ fail (printf "the user %s has the role %s; add it to auth.roles" $user .) }}{{ end }}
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
{{- $pod := include "hstore.adminPod" (dict "chart" . "script" "apply-users" "users" $auth.users "accounts" $accounts) -}}
# A hook would wait for the applications of a parent chart, which wait for their users.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-users-{{ print .Release.Revision $pod .Values.podLabels | sha256sum | trunc 8 }}
spec:
  # A failing job stays visible, and finishes once its cause is removed.
  backoffLimit: 10000
  # A finished job would keep the first volume from being deleted.
  ttlSecondsAfterFinished: 600
  template:
    metadata: {labels: {{ merge (dict "app.kubernetes.io/name" (print $name "-users")) (default dict .Values.podLabels) | toJson }}}
    spec:
      restartPolicy: OnFailure
      {{- $pod | nindent 6 }}
{{- end }}
