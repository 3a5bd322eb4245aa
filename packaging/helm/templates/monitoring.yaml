{{- $name := include "hstore.name" . }}
{{- if .Values.monitoring.operator }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [{{ $name }}, {{ $name }}-read]}]
  podMetricsEndpoints:
    - port: metrics
      # A pod's address changes at every restart.
      relabelings: [{action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {grafana_dashboard: "1"}
data:
  hstore.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
