{{- if .Values.managedScaling }}
{{- $name := include "hstore.name" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-quorum
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 600
  template:
    metadata: {{ include "hstore.jobMetadata" (list . dict) }}
    spec:
      {{- include "hstore.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check-quorum
          {{- include "hstore.job" . | nindent 10 }}
            {{- if eq (include "hstore.certificates" .) "generated" }}
            - {name: JOBS_ENROLL, value: "true"}
            {{- end }}
          command: [sh, -c, {{ .Files.Get "files/check-quorum.sh" | quote }}]
{{- end }}
