{{/*
Warns of each node that runs several brokers. Helm renders the notes before it creates any pod, so
only an upgrade finds them. Nodes are not listed, because that needs cluster-wide permissions.
*/}}
{{- define "drave.sharedNodes" -}}
{{- if and .Release.IsUpgrade (ne (toString .Values.checkPlacement) "false") }}
{{- $nodes := dict }}
{{- $total := 0 }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- if regexMatch (printf "^%s-[0-9]+$" (include "drave.name" $)) .metadata.name }}
{{- $total = add1 $total }}
{{- with .spec.nodeName }}{{ $_ := set $nodes . (add1 (get $nodes . | default 0)) }}{{ end }}
{{- end }}
{{- end }}
{{- range $node, $count := $nodes }}
{{- if gt $count 1 -}}
WARNING: node {{ $node }} runs {{ $count }} of {{ $total }} brokers, {{ if gt (mul 2 $count) $total }}a majority{{ else }}which can be a majority of a partition's replicas{{ end }}.
{{ end }}
{{- end }}
{{- end }}
{{- end }}
