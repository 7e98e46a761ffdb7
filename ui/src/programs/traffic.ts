// Web servers, load balancers and probes.
import {ANY, FAILING, NEARLY_FULL, type Program, chart, max, quantile, rate, share, sum, unreachable} from './define.ts'

/** HAProxy's own exporter says `proxy`, the older separate one `backend`. */
const BACKEND = '{{proxy}}{{backend}}'
const backends = (metric: string) => ({[BACKEND]: max(metric, 'proxy, backend')})

const haproxy: Program = {
  name: 'HAProxy', signs: ['haproxy_frontend_current_sessions'], owns: /^haproxy_/,
  charts: [
    chart('Responses', 'ops', {'{{code}}': rate('haproxy_frontend_http_responses_total', 'code')}, {isStacked: true}),
    chart('Server errors', 'percentunit', share('haproxy_frontend_http_responses_total', 'code="5xx"'), FAILING),
    chart('Mean response time', 's', {
      [BACKEND]: ['haproxy_backend_response_time_average_seconds', 'haproxy_backend_http_response_time_average_seconds'].map(metric => max(metric, 'proxy, backend')),
    }, {help: 'Of the last 1024 requests.'}),
    chart('Servers down', 'short', {[BACKEND]: [sum('haproxy_server_status{state="DOWN"}', 'proxy'), sum('1 - haproxy_server_up{}', 'backend')]}, ANY),
    chart('Sessions of limit', 'percentunit', max('haproxy_frontend_current_sessions{} / haproxy_frontend_limit_sessions{}'), NEARLY_FULL),
    chart('Requests queued', 'short', backends('haproxy_backend_current_queue')),
    chart('Backend errors', 'ops', {connection: rate('haproxy_backend_connection_errors_total'), response: rate('haproxy_backend_response_errors_total')}),
    chart('Traffic', 'Bps', {received: rate('haproxy_frontend_bytes_in_total'), sent: rate('haproxy_frontend_bytes_out_total')}),
  ],
}

const nginx: Program = {
  name: 'nginx', signs: ['nginx_up'], owns: /^nginx_(up|connections_|http_requests_total|exporter_)/,
  charts: [
    chart('Requests', 'ops', rate('nginx_http_requests_total')),
    chart('Connections', 'short', {reading: sum('nginx_connections_reading'), writing: sum('nginx_connections_writing'), idle: sum('nginx_connections_waiting')}, {isStacked: true}),
    chart('New connections', 'ops', rate('nginx_connections_accepted')),
    chart('Connections dropped', 'ops', `${rate('nginx_connections_accepted')} - ${rate('nginx_connections_handled')}`,
      {limits: [0.01, 1], help: 'Accepted but not handled, usually because worker_connections is reached.'}),
    unreachable('nginx_up'),
  ],
}

const apache: Program = {
  name: 'Apache httpd', signs: ['apache_up'], owns: /^apache_/,
  charts: [
    chart('Requests', 'ops', rate('apache_accesses_total')),
    chart('Mean request duration', 'ms', `${rate('apache_duration_ms_total')} / ${rate('apache_accesses_total')}`),
    chart('Worker slots used', 'percentunit', `${sum('apache_workers{state="busy"}')} / ${sum('apache_scoreboard')}`, NEARLY_FULL),
    chart('Sent', 'Bps', `1024 * ${rate('apache_sent_kilobytes_total')}`),
    chart('Workers', 'short', {'{{state}}': sum('apache_scoreboard{state!="open_slot"}', 'state')}, {isStacked: true}),
    unreachable('apache_up'),
  ],
}

const caddy: Program = {
  name: 'Caddy', signs: ['caddy_config_last_reload_successful', 'caddy_http_requests_total'], owns: /^caddy_/,
  charts: [
    chart('Requests', 'ops', {'{{handler}}': rate('caddy_http_requests_total', 'handler')}),
    chart('Server errors', 'percentunit', share('caddy_http_request_duration_seconds_count', 'code=~"5.."'), FAILING),
    chart('Request duration', 's', {p50: quantile(0.5, 'caddy_http_request_duration_seconds'), p99: quantile(0.99, 'caddy_http_request_duration_seconds')}),
    chart('Upstreams down', 'short', sum('1 - caddy_reverse_proxy_upstreams_healthy{}'), ANY),
    chart('Requests in flight', 'short', sum('caddy_http_requests_in_flight')),
    chart('Sent', 'Bps', rate('caddy_http_response_size_bytes_sum')),
  ],
}

const blackbox: Program = {
  name: 'Probes', signs: ['probe_success'], owns: /^probe_/,
  charts: [
    chart('Probe fails', 'short', `1 - ${max('probe_success')}`, {limits: [1, 1]}),
    chart('Probe duration', 's', max('probe_duration_seconds')),
    chart('HTTP duration by phase', 's', {'{{phase}}': 'avg by (phase) (probe_http_duration_seconds{})'}, {isStacked: true}),
    chart('Certificate ends in', 's', `${max('probe_ssl_earliest_cert_expiry')} - time()`),
    chart('HTTP status', 'short', max('probe_http_status_code')),
    chart('DNS lookup', 's', max('probe_dns_lookup_time_seconds')),
  ],
}

export const TRAFFIC = [haproxy, nginx, apache, caddy, blackbox]
