{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "holdfast.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "holdfast.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Traffic between nodes.
    - from:
        - podSelector:
            matchLabels:
              {{- include "holdfast.selectorLabels" . | nindent 14 }}
      ports:
        - port: cluster
    # Backups, the upgrade check and `helm test`.
    - from:
        - podSelector:
            matchLabels:
              {{- include "holdfast.jobSelectorLabels" . | nindent 14 }}
      ports:
        - port: admin
    - ports:
        {{- range .Values.listeners }}
        - port: {{ .name }}
        {{- end }}
      {{- with .Values.networkPolicy.clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports:
        - port: admin
      {{- with .Values.networkPolicy.admin }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
