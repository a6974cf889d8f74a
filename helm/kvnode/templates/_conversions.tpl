{{/* Evaluate the templates in a user-supplied value. Arguments: (dict "root" $ "value" value). */}}
{{- define "kvnode.evaluated" -}}
{{- tpl (toYaml .value) .root -}}
{{- end -}}

{{/* Convert a duration such as 20, "20s" or "1m30s" to seconds. */}}
{{- define "kvnode.seconds" -}}
{{- $text := toString . -}}
{{- $sum := 0.0 -}}
{{- if regexMatch "^[0-9.]+$" $text -}}
{{- $sum = float64 $text -}}
{{- else -}}
{{- range regexFindAll "[0-9.]+(ms|s|m|h)" $text -1 -}}
{{- $number := regexFind "^[0-9.]+" . | float64 -}}
{{- $unit := regexFind "[a-z]+$" . -}}
{{- $sum = addf $sum (mulf $number (get (dict "ms" 0.001 "s" 1.0 "m" 60.0 "h" 3600.0) $unit)) -}}
{{- end -}}
{{- end -}}
{{- $sum -}}
{{- end -}}

{{/*
Convert a quantity such as 0.5, 100m or 1Gi to a number. Helm formats large plain numbers like 1.073741824e+09.
*/}}
{{- define "kvnode.amount" -}}
{{- $text := toString . -}}
{{- $units := dict
  "n" 1e-9 "u" 1e-6 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18
  "Ki" 1024.0 "Mi" 1048576.0 "Gi" 1073741824.0
  "Ti" 1099511627776.0 "Pi" 1125899906842624.0 "Ei" 1152921504606846976.0 -}}
{{- $number := regexFind "^[0-9.]+([eE][-+]?[0-9]+)?" $text | float64 -}}
{{- $unit := regexFind "([numkMGTPE]|[KMGTPE]i)$" $text -}}
{{- mulf $number (get $units $unit | default 1.0) -}}
{{- end -}}

{{- define "kvnode.shutdownSeconds" -}}
{{- include "kvnode.seconds" (.Values.settings.shutdown_s | default 20) -}}
{{- end -}}

{{/* Default for majority_wait_s: the rest of the grace period, up to 30 seconds. Empty if `settings` has a value. */}}
{{- define "kvnode.majorityWait" -}}
{{- if not (hasKey .Values.settings "majority_wait_s") -}}
{{- $stop := include "kvnode.shutdownSeconds" . | float64 -}}
{{- $room := subf (float64 .Values.terminationGracePeriodSeconds) .Values.preStopSeconds $stop 1.0 -}}
{{- max 0 (min 30 (floor $room)) -}}
{{- end -}}
{{- end -}}
