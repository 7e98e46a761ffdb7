// Machines, containers and Kubernetes.
import {ANY, FAILING, NEARLY_FULL, type Program, chart, count, max, perSecond, quantile, rate, share, sum} from './define.ts'

const FILESYSTEMS = 'fstype!~"tmpfs|ramfs|devtmpfs|squashfs|iso9660|erofs|nsfs|fuse.*"'
const DISKS = 'device!~"(loop|ram|zram|sr|fd)[0-9]+"'
const INTERFACES = 'device!~"lo|veth.*|cali.*|lxc.*"'
const PROCESSORS = count('node_cpu_seconds_total{mode="idle"}')
const FREE = `node_filesystem_avail_bytes{${FILESYSTEMS}}`
// As `df` counts: blocks that are reserved for root are neither used nor available.
const USED = `(node_filesystem_size_bytes{${FILESYSTEMS}} - node_filesystem_free_bytes{${FILESYSTEMS}})`

export const node: Program = {
  name: 'Machine', signs: ['node_cpu_seconds_total', 'node_load1'], owns: /^node_/, first: 12,
  charts: [
    chart('CPU busy', 'percentunit', `1 - ${rate('node_cpu_seconds_total{mode=~"idle|iowait"}')} / ${rate('node_cpu_seconds_total')}`,
      {limits: [0.8, 0.95], help: 'Share of the time in which the processors work.'}),
    chart('Load per CPU', 'short', `${max('node_load1')} / ${PROCESSORS}`,
      {limits: [1.5, 3], help: 'Tasks that run or wait, per processor, over the last minute. Above 1, some wait.'}),
    chart('Memory used', 'percentunit', `1 - ${max('node_memory_MemAvailable_bytes')} / ${max('node_memory_MemTotal_bytes')}`,
      {...NEARLY_FULL, help: 'Memory that is not available to new programs. Caches count as available.'}),
    chart('Disk space used', 'percentunit', {'on {{mountpoint}}': max(`${USED} / (${USED} + ${FREE}) and node_filesystem_readonly{} == 0`, 'mountpoint')}, NEARLY_FULL),
    chart('Time that tasks wait', 'percentunit', {
      'for CPU': rate('node_pressure_cpu_waiting_seconds_total'), 'for memory': rate('node_pressure_memory_waiting_seconds_total'),
      'for disks': rate('node_pressure_io_waiting_seconds_total'),
    }, {limits: [0.3, 0.7], help: 'Share of the time in which at least one task is held up (pressure stall information).'}),
    chart('CPU by mode', 'percentunit', {
      '{{mode}}': `sum by (mode) (${perSecond('node_cpu_seconds_total{mode!="idle"}')}) / on () group_left () sum(${perSecond('node_cpu_seconds_total')})`,
    }, {isStacked: true, help: 'Over all machines of the job. "steal" is time that the host gave to other virtual machines.'}),
    chart('Disk busy', 'percentunit', {'{{device}}': rate(`node_disk_io_time_seconds_total{${DISKS}}`, 'device')},
      {limits: [0.8, 0.95], help: 'Share of the time in which a disk has requests to work on.'}),
    chart('Disk traffic', 'Bps', {read: rate(`node_disk_read_bytes_total{${DISKS}}`), written: rate(`node_disk_written_bytes_total{${DISKS}}`)}),
    chart('Network traffic', 'Bps', {
      received: rate(`node_network_receive_bytes_total{${INTERFACES}}`), sent: rate(`node_network_transmit_bytes_total{${INTERFACES}}`),
    }, {help: 'Without loopback and the interfaces of containers.'}),
    chart('Network errors', 'ops', {
      'TCP resends': rate('node_netstat_Tcp_RetransSegs'),
      'bad packets': `${rate('node_network_receive_errs_total')} + ${rate('node_network_transmit_errs_total')}`,
      'dropped packets': `${rate('node_network_receive_drop_total')} + ${rate('node_network_transmit_drop_total')}`,
    }),
    chart('Tasks', 'short', {'running or ready': sum('node_procs_running'), 'waiting for disks': sum('node_procs_blocked')}),
    chart('Paging', 'ops', {'major faults': rate('node_vmstat_pgmajfault'), 'swapped out': rate('node_vmstat_pswpout')},
      {help: 'Pages that are read from or written to disk. Many mean too little memory.'}),
    chart('Killed for memory in 10 minutes', 'short', `round(${sum('increase(node_vmstat_oom_kill{}[10m])')})`,
      {...ANY, help: 'Processes that the kernel ended because the machine, or their control group, had no memory left.'}),
    chart('TCP connections', 'short', {established: sum('node_netstat_Tcp_CurrEstab'), 'time wait': sum('node_sockstat_TCP_tw')}),
    chart('Context switches', 'ops', rate('node_context_switches_total')),
    chart('Disk latency', 's', {
      'read {{device}}': `${rate(`node_disk_read_time_seconds_total{${DISKS}}`, 'device')} / ${rate('node_disk_reads_completed_total', 'device')}`,
      'write {{device}}': `${rate(`node_disk_write_time_seconds_total{${DISKS}}`, 'device')} / ${rate('node_disk_writes_completed_total', 'device')}`,
    }),
    chart('Inodes used', 'percentunit', {'on {{mountpoint}}': max(`1 - node_filesystem_files_free{${FILESYSTEMS}} / node_filesystem_files{}`, 'mountpoint')}, NEARLY_FULL),
    chart('Swap used', 'bytes', `${sum('node_memory_SwapTotal_bytes')} - ${sum('node_memory_SwapFree_bytes')}`),
    chart('Open files', 'short', sum('node_filefd_allocated')),
    chart('Connection tracking used', 'percentunit', `${max('node_nf_conntrack_entries')} / ${max('node_nf_conntrack_entries_limit')}`, NEARLY_FULL),
    chart('Clock offset', 's', max('abs(node_timex_offset_seconds{})'), {limits: [0.05, 0.5]}),
    chart('Highest temperature, °C', 'celsius', max('node_hwmon_temp_celsius')),
    chart('Failed systemd units', 'short', sum('node_systemd_unit_state{state="failed"}'), ANY),
  ],
}

const processes: Program = {
  name: 'Processes', signs: ['namedprocess_namegroup_num_procs'], owns: /^namedprocess_/,
  charts: [
    chart('CPU cores used', 'short', {'{{groupname}}': rate('namedprocess_namegroup_cpu_seconds_total', 'groupname')}),
    chart('Resident memory', 'bytes', {'{{groupname}}': sum('namedprocess_namegroup_memory_bytes{memtype="resident"}', 'groupname')}),
    chart('Written to disk', 'Bps', {'{{groupname}}': rate('namedprocess_namegroup_write_bytes_total', 'groupname')}),
    chart('File descriptors used', 'percentunit', {'{{groupname}}': max('namedprocess_namegroup_worst_fd_ratio', 'groupname')}, NEARLY_FULL),
    chart('Read from disk', 'Bps', {'{{groupname}}': rate('namedprocess_namegroup_read_bytes_total', 'groupname')}),
    chart('Processes', 'short', {'{{groupname}}': sum('namedprocess_namegroup_num_procs', 'groupname')}),
    chart('Threads', 'short', {'{{groupname}}': sum('namedprocess_namegroup_num_threads', 'groupname')}),
  ],
}

/** cAdvisor also reports the control groups that hold containers; those have no image. */
const container = (metric: string) => `${metric}{image!=""}`
/** The kubelet names containers by pod, Docker by `name`. */
const byContainer = (inner: string) => `sum by (container_name) (label_replace(label_replace(${inner}, "container_name", "$1", "name", "(.+)"), "container_name", "$1", "pod", "(.+)"))`
const containers = (expression: string) => ({'{{container_name}}': expression})
const containerRate = (metric: string) => byContainer(perSecond(container(metric)))

const cadvisor: Program = {
  name: 'Containers', signs: ['container_cpu_usage_seconds_total'], owns: /^(container|machine|cadvisor)_/,
  charts: [
    chart('CPU cores used', 'short', containers(containerRate('container_cpu_usage_seconds_total'))),
    chart('Memory', 'bytes', containers(byContainer(container('container_memory_working_set_bytes'))), {help: 'The working set, which the limit applies to.'}),
    chart('CPU throttled', 'percentunit', containers(`${containerRate('container_cpu_cfs_throttled_periods_total')} / ${containerRate('container_cpu_cfs_periods_total')}`),
      {limits: [0.25, 0.75], help: 'Share of the periods in which a container reached its CPU limit.'}),
    chart('Memory of limit', 'percentunit', containers(`${byContainer(`${container('container_memory_working_set_bytes')} and container_spec_memory_limit_bytes{} > 0`)
    } / ${byContainer(container('container_spec_memory_limit_bytes'))}`), NEARLY_FULL),
    chart('Received', 'Bps', containers(containerRate('container_network_receive_bytes_total'))),
    chart('Sent', 'Bps', containers(containerRate('container_network_transmit_bytes_total'))),
    chart('Read from disk', 'Bps', containers(containerRate('container_fs_reads_bytes_total'))),
    chart('Written to disk', 'Bps', containers(containerRate('container_fs_writes_bytes_total'))),
  ],
}

const requested = (resource: string) => `sum(kube_pod_container_resource_requests{resource="${resource}"} and on (namespace, pod) kube_pod_status_phase{phase=~"Pending|Running"} == 1)`
  + ` / sum(kube_node_status_allocatable{resource="${resource}"})`

const kubeState: Program = {
  name: 'Kubernetes objects', signs: ['kube_pod_status_phase', 'kube_node_status_condition'], owns: /^kube_/,
  charts: [
    chart('Pods', 'short', {'{{phase}}': 'sum by (phase) (kube_pod_status_phase{})'}, {isStacked: true}),
    chart('Container restarts in 10 minutes', 'short', {'{{namespace}}': 'round(sum by (namespace) (increase(kube_pod_container_status_restarts_total{}[10m])))'}, ANY),
    chart('Replicas missing', 'short', {
      deployments: 'sum(kube_deployment_status_replicas_unavailable{})', 'daemon sets': 'sum(kube_daemonset_status_number_unavailable{})',
      'stateful sets': 'sum(kube_statefulset_replicas{} - kube_statefulset_status_replicas_ready{})',
    }, ANY),
    chart('Nodes not ready', 'short', 'sum(kube_node_status_condition{condition="Ready",status!="true"})', ANY),
    chart('Requested of allocatable', 'percentunit', {CPU: requested('cpu'), memory: requested('memory')}, NEARLY_FULL),
    chart('Containers waiting', 'short', {'{{reason}}': 'sum by (reason) (kube_pod_container_status_waiting_reason{})'}),
    chart('Nodes under pressure', 'short', {'{{condition}}': 'sum by (condition) (kube_node_status_condition{condition=~".*Pressure",status="true"})'}, ANY),
    chart('Failed pods of jobs', 'short', {'{{namespace}}': 'sum by (namespace) (kube_job_status_failed{})'}),
  ],
}

const apiServer: Program = {
  name: 'Kubernetes API server', signs: ['apiserver_request_total'], owns: /^(apiserver|workqueue|rest_client|etcd|authentication|authorization|kubernetes)_/,
  charts: [
    chart('Requests', 'ops', rate('apiserver_request_total')),
    chart('Server errors', 'percentunit', share('apiserver_request_total', 'code=~"5.."'), FAILING),
    chart('Request duration, p99', 's', quantile(0.99, 'apiserver_request_duration_seconds', 'verb!~"WATCH|CONNECT"')),
    chart('Requests in flight', 'short', {'{{request_kind}}': sum('apiserver_current_inflight_requests', 'request_kind')}),
    chart('etcd request duration, p99', 's', quantile(0.99, 'etcd_request_duration_seconds')),
    chart('Work queues', 'short', sum('workqueue_depth')),
  ],
}

export const MACHINES = [node, processes, cadvisor, kubeState, apiServer]
