{{- if .Values.backup.enabled }}
{{- $claim := required "backup.enabled requires backup.existingClaim, the PersistentVolumeClaim for the backups" .Values.backup.existingClaim }}
apiVersion: batch/v1
kind: CronJob
metadata:
  # The name of a CronJob has at most 52 characters.
  name: {{ include "holdfast.fullname" . | trunc 45 | trimSuffix "-" }}-backup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  suspend: {{ .Values.maintenance | default false }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A job that hangs must not block all later ones.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          {{- include "holdfast.jobMetadata" (dict "root" . "component" "backup") | nindent 10 }}
        spec:
          {{- $command := list "sh" "-c" (.Files.Get "files/backup.sh") }}
          {{- $env := dict "PREFIX" (include "holdfast.fullname" .) "KEEP" (int .Values.backup.keep) }}
          {{- include "holdfast.jobPod" (dict "root" . "command" $command "env" $env "backupClaim" $claim "tokenKey" (include "holdfast.cliTokenKey" .)) | nindent 10 }}
{{- end }}
