{{/* Each of these takes the root, a pool's name and its settings, and returns YAML. */}}

{{/* The pool's declaration for the coordinators. */}}
{{- define "millgrid.declaration" -}}
{{- $root := first . }}{{ $name := index . 1 }}{{ $pool := last . }}
groups: ["kubernetes:{{ include "millgrid.name" $root }}-pool-{{ $name }}"]
min: {{ $pool.min }}
max: {{ $pool.max }}
idle_s: {{ $pool.idleSeconds }}
boot_s: {{ $pool.bootSeconds }}
backlog_s: {{ $pool.backlogSeconds }}
machine:
  cpus: {{ $pool.cpus }}
  memory_mib: {{ int $pool.memoryMib }}
  gpus: {{ $pool.gpus }}
  scratch_gib: {{ trimSuffix "Gi" $pool.scratch }}
labels: {{ toJson $pool.labels }}
expected_labels:
  architecture: {{ $pool.architecture }}
  images: "off"
  instance_type: pod-{{ $name }}
  multi_node: {{ $pool.multiNode | ternary "on" "off" | quote }}
  sandbox: "off"
  {{- if not $pool.runAsRoot }}
  sandbox_users: "off"
  {{- end }}
{{- with float64 $pool.price }}
prices: {pod-{{ $name }}: {{ toJson . }}}
{{- end }}
{{- end }}

{{/* The keys of worker.toml that the chart sets. */}}
{{- define "millgrid.workerKeys" -}}
{{- $root := first . }}{{ $pool := last . }}
pool: {{ index . 1 | quote }}
cpus: {{ $pool.cpus }}
memory: {{ int $pool.memoryMib }}M
scratch_size: {{ trimSuffix "i" $pool.scratch }}
gpus: {{ $pool.gpus }}
multi_node: {{ $pool.multiNode }}
stop_grace: {{ $pool.stopGraceSeconds }}s
# Root closes the world-writable volume to tasks. Another user needs a directory of its own.
state_dir: /var/lib/millgrid{{ if not $pool.runAsRoot }}/worker{{ end }}
{{- with $root.Values.s3.endpoint }}
s3_endpoint: {{ quote . }}
{{- end }}
{{- end }}

{{- define "millgrid.workerResources" -}}
{{- $pool := last . }}
requests:
  cpu: {{ quote $pool.cpus }}
  memory: {{ add $pool.memoryMib 256 }}Mi
  ephemeral-storage: {{ $pool.scratch }}
limits:
  memory: {{ add $pool.memoryMib 256 }}Mi
  {{- with $pool.gpus }}
  nvidia.com/gpu: {{ quote . }}
  {{- end }}
{{- end }}

{{- define "millgrid.workerPod" -}}
{{- $root := first . }}{{ $name := index . 1 }}{{ $pool := last . }}
serviceAccountName: {{ include "millgrid.name" $root }}-pool-{{ $name }}
automountServiceAccountToken: false
restartPolicy: Never
terminationGracePeriodSeconds: {{ $pool.stopGraceSeconds }}
nodeSelector:
  kubernetes.io/arch: {{ eq $pool.architecture "x86_64" | ternary "amd64" "arm64" }}
{{- if $pool.gpus }}
tolerations:
  - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
{{- end }}
{{- if $pool.runAsRoot }}
securityContext: {runAsUser: 0, runAsGroup: 0, seccompProfile: {type: RuntimeDefault}}
{{- else }}
securityContext: {{- include "millgrid.unprivilegedPod" . | nindent 2 }}
{{- end }}
containers:
  - name: worker
    image: {{ $pool.image | default (include "millgrid.image" $root) | quote }}
    imagePullPolicy: {{ $root.Values.image.pullPolicy }}
    command: [/opt/millgrid/bin/millgrid-worker, --container]
    terminationMessagePolicy: FallbackToLogsOnError
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop: [ALL]
        {{- if $pool.runAsRoot }}
        add: [CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID, SETUID]
        {{- end }}
    resources: {{ mergeOverwrite (include "millgrid.workerResources" . | fromYaml) $pool.resources | toJson }}
    env:
      - {name: MILLGRID_MACHINE, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['millgrid/machine']"}}}
      - {name: MILLGRID_WORKER_LABELS, value: '{machine="$(MILLGRID_MACHINE)",instance_type="pod-{{ $name }}"}'}
      - name: MILLGRID_WORKER_TOKEN
        valueFrom: {secretKeyRef: {name: {{ include "millgrid.name" $root }}-worker-tokens, key: {{ quote $name }}}}
      {{- range $key, $value := merge (include "millgrid.workerKeys" . | fromYaml) $pool.config }}
      - name: MILLGRID_WORKER_{{ upper $key }}
        value: {{ kindIs "float64" $value | ternary (toJson $value) (join "," $value) | quote }}
      {{- end }}
      {{- /* A worker before 0.5 refuses this key, and a pool's own image may have one. */}}
      {{- $mayBeOlder := or $pool.image (regexMatch "^v?0[.][0-4][.]" (toString $root.Values.image.tag)) }}
      {{- if and $pool.gpus (not $mayBeOlder) (not (hasKey $pool.config "expected_gpus")) }}
      - {name: MILLGRID_WORKER_EXPECTED_GPUS, value: {{ quote $pool.gpus }}}
      {{- end }}
      {{- if not $pool.gpus }}
      # CUDA images set this to `all`, which would expose every GPU of the node.
      - {name: NVIDIA_VISIBLE_DEVICES, value: void}
      {{- end }}
      {{- include "millgrid.awsEnv" $root | nindent 6 }}
      {{- with $pool.env }}{{ toYaml . | nindent 6 }}{{ end }}
    volumeMounts:
      - {name: millgrid, mountPath: /var/lib/millgrid}
      - {name: millgrid-shm, mountPath: /dev/shm}
      {{- with $pool.volumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  - {name: millgrid, emptyDir: {}}
  # The default of 64 MiB is too small for MPI and for PyTorch's data loaders.
  - {name: millgrid-shm, emptyDir: {medium: Memory}}
  {{- with $pool.volumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
