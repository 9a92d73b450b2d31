{{- if .Values.ingress.enabled }}
{{- $name := .Values.ingress.listener }}
{{- $listener := dict }}
{{- range .Values.listeners }}{{ if eq .name $name }}{{ $listener = . }}{{ end }}{{ end }}
{{- if ne (toString $listener.kind) "ws" }}
{{- fail (printf "invalid ingress.listener %q: specify a listener of kind ws, because the Ingress terminates TLS" $name) }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "holdfast.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  {{- with .Values.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .Values.ingress.tlsSecret }}
  tls:
    - secretName: {{ . }}
      {{- with $.Values.ingress.host }}
      hosts: [{{ . | quote }}]
      {{- end }}
  {{- end }}
  rules:
    - http:
        paths:
          - path: {{ .Values.ingress.path }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "holdfast.serviceOf" (list . $listener) }}
                port:
                  name: {{ $name }}
      {{- with .Values.ingress.host }}
      host: {{ . | quote }}
      {{- end }}
{{- end }}
