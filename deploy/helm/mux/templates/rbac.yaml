{{- $name := include "mux.fullname" . }}
{{- $account := .Values.serviceAccount }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "mux.metadata" (list . (include "mux.serviceAccount" .)) | nindent 2 }}
  {{- with $account.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if and .Values.rbac.create $account.automountToken }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
rules:
  # To learn the zone of each replica.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  # To record the bootstrap.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-bootstrap]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "mux.serviceAccount" . }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
