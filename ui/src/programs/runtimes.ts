// What client libraries report about the process that they run in.
import {ANY, NEARLY_FULL, type Program, chart, max, rate, sum} from './define.ts'

/** The Java client since 1.0 and Micrometer, then the older Java client. */
const heap = (what: string) => [`jvm_memory_${what}_bytes`, `jvm_memory_bytes_${what}`].map(metric => sum(`${metric}{area="heap"} > 0`))

const jvm: Program = {
  name: 'JVM', signs: ['jvm_memory_used_bytes', 'jvm_memory_bytes_used'], owns: /^(jvm|jmx)_/,
  charts: [
    chart('Heap', 'bytes', {used: heap('used'), committed: heap('committed'), limit: heap('max')}),
    chart('Time in garbage collection', 'percentunit', [rate('jvm_gc_pause_seconds_sum'), rate('jvm_gc_collection_seconds_sum')], {limits: [0.1, 0.3]}),
    chart('Threads', 'short', [max('jvm_threads_live_threads'), max('jvm_threads_current')]),
    chart('Memory outside the heap', 'bytes', [sum('jvm_memory_used_bytes{area="nonheap"}'), sum('jvm_memory_bytes_used{area="nonheap"}')]),
    chart('Garbage collections', 'ops', [rate('jvm_gc_pause_seconds_count'), rate('jvm_gc_collection_seconds_count')]),
    chart('Deadlocked threads', 'short', max('jvm_threads_deadlocked'), ANY),
  ],
}

const nodeJs: Program = {
  name: 'Node.js', signs: ['nodejs_heap_size_used_bytes'], owns: /^nodejs_/,
  charts: [
    chart('Event loop delay, p99', 's', [max('nodejs_eventloop_lag_p99_seconds'), max('nodejs_eventloop_lag_seconds')], {limits: [0.1, 1]}),
    chart('Heap', 'bytes', {used: max('nodejs_heap_size_used_bytes'), allocated: max('nodejs_heap_size_total_bytes')}),
    chart('Time in garbage collection', 'percentunit', rate('nodejs_gc_duration_seconds_sum'), {limits: [0.1, 0.3]}),
    chart('Active handles', 'short', max('nodejs_active_handles_total')),
  ],
}

const go: Program = {
  name: 'Go', signs: ['go_goroutines'], owns: /^go_/,
  charts: [
    chart('Goroutines', 'short', max('go_goroutines')),
    chart('Heap', 'bytes', {'in use': max('go_memstats_heap_inuse_bytes'), 'next collection at': max('go_memstats_next_gc_bytes')}),
    chart('Allocated', 'Bps', rate('go_memstats_alloc_bytes_total')),
    chart('Time paused for garbage collection', 'percentunit', rate('go_gc_duration_seconds_sum')),
  ],
}

const python: Program = {
  name: 'Python', signs: ['python_gc_collections_total'], owns: /^python_/,
  charts: [
    chart('Garbage collections', 'ops', {'generation {{generation}}': rate('python_gc_collections_total', 'generation')}),
    chart('Objects collected', 'ops', {collected: rate('python_gc_objects_collected_total'), uncollectable: rate('python_gc_objects_uncollectable_total')}),
  ],
}

const process: Program = {
  name: 'Process', signs: ['process_cpu_seconds_total', 'process_cpu_usage'], owns: /^(process|promhttp)_/,
  charts: [
    chart('CPU cores used', 'short', [rate('process_cpu_seconds_total'), `${max('process_cpu_usage')} * ${max('system_cpu_count')}`]),
    chart('Resident memory', 'bytes', max('process_resident_memory_bytes')),
    chart('File descriptors used', 'percentunit', [
      `${max('process_open_fds')} / ${max('process_max_fds')}`, `${max('process_files_open_files')} / ${max('process_files_max_files')}`,
    ], NEARLY_FULL),
    chart('Uptime', 's', `time() - ${max('process_start_time_seconds')}`),
  ],
}

export const RUNTIMES = [process, jvm, nodeJs, go, python]
