apiVersion: v1
kind: Pod
metadata:
  name: {{ include "holdfast.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
  {{- include "holdfast.jobMetadata" (dict "root" . "component" "test" "annotations" $hook) | nindent 2 }}
spec:
  {{- include "holdfast.jobPod" (dict "root" . "command" (list "sh" "-c" (.Files.Get "files/test.sh"))) | nindent 2 }}
