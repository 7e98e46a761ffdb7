openapi: 3.1.0
info:
  title: Tern
  description: >-
    What a Tern node answers below /api/v1: the HTTP API of Prometheus 3, and what Tern has beside it. Any node takes any call.
    The native API (/ingest/metrics, /query/range, /query/instant), /federate and the addresses of other writers are told of in README.md.
  license: {name: Apache-2.0, identifier: Apache-2.0}
  version: 0.0.0
servers:
  - url: /api/v1
tags:
  - {name: query, description: Evaluate PromQL.}
  - {name: labels, description: 'Names, values and series.'}
  - {name: search, description: 'Names and values for somebody who types; needs the feature search-api.'}
  - {name: metadata, description: 'Type, help and unit of metrics.'}
  - {name: targets, description: 'What is scraped, by all nodes together.'}
  - {name: rules, description: Recorded series and alerts.}
  - {name: status, description: About the node and the cluster.}
  - {name: admin, description: Change the cluster or its data.}
  - {name: write, description: Samples into the cluster.}
  - {name: read, description: Whole series out of the cluster.}
  - {name: documents, description: Small replicated documents with versions.}
paths:
  /query:
    get:
      tags: [query]
      operationId: query
      summary: Evaluate a query at one time
      parameters:
        - {$ref: '#/components/parameters/query'}
        - {$ref: '#/components/parameters/time'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/keep'}
        - {$ref: '#/components/parameters/lookbackDelta'}
        - {$ref: '#/components/parameters/countFirstValue'}
        - {$ref: '#/components/parameters/stats'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
        - {$ref: '#/components/parameters/roundDigits'}
      responses:
        '200': {$ref: '#/components/responses/Query'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [query]
      operationId: query-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/Query'}
      responses:
        '200': {$ref: '#/components/responses/Query'}
        default: {$ref: '#/components/responses/Error'}
  /query_range:
    get:
      tags: [query]
      operationId: query-range
      summary: Evaluate a query at every step of a range
      parameters:
        - {$ref: '#/components/parameters/query'}
        - {$ref: '#/components/parameters/startRequired'}
        - {$ref: '#/components/parameters/endRequired'}
        - {$ref: '#/components/parameters/step'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/keep'}
        - {$ref: '#/components/parameters/columns'}
        - {$ref: '#/components/parameters/lookbackDelta'}
        - {$ref: '#/components/parameters/countFirstValue'}
        - {$ref: '#/components/parameters/stats'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
        - {$ref: '#/components/parameters/roundDigits'}
      responses:
        '200': {$ref: '#/components/responses/Query'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [query]
      operationId: query-range-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/QueryRange'}
      responses:
        '200': {$ref: '#/components/responses/Query'}
        default: {$ref: '#/components/responses/Error'}
  /query_exemplars:
    get:
      tags: [query]
      operationId: query-exemplars
      summary: Exemplars of the series that a query's selectors name
      parameters:
        - {$ref: '#/components/parameters/query'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Exemplars'}
        '204': {description: The query has no selector.}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [query]
      operationId: query-exemplars-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/Exemplars'}
      responses:
        '200': {$ref: '#/components/responses/Exemplars'}
        '204': {description: The query has no selector.}
        default: {$ref: '#/components/responses/Error'}
  /format_query:
    get:
      tags: [query]
      operationId: format-query
      summary: A query, indented
      parameters:
        - {$ref: '#/components/parameters/query'}
      responses:
        '200': {$ref: '#/components/responses/Text'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [query]
      operationId: format-query-post
      summary: The same with the query in a form
      requestBody: {$ref: '#/components/requestBodies/Expression'}
      responses:
        '200': {$ref: '#/components/responses/Text'}
        default: {$ref: '#/components/responses/Error'}
  /parse_query:
    get:
      tags: [query]
      operationId: parse-query
      summary: The tree of a query
      parameters:
        - {$ref: '#/components/parameters/query'}
      responses:
        '200': {$ref: '#/components/responses/Tree'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [query]
      operationId: parse-query-post
      summary: The same with the query in a form
      requestBody: {$ref: '#/components/requestBodies/Expression'}
      responses:
        '200': {$ref: '#/components/responses/Tree'}
        default: {$ref: '#/components/responses/Error'}
  /labels:
    get:
      tags: [labels]
      operationId: labels
      summary: Names of labels
      parameters:
        - {$ref: '#/components/parameters/match'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Texts'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [labels]
      operationId: labels-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/Selection'}
      responses:
        '200': {$ref: '#/components/responses/Texts'}
        default: {$ref: '#/components/responses/Error'}
  /label/{name}/values:
    get:
      tags: [labels]
      operationId: label-values
      summary: Values of a label
      parameters:
        - name: name
          in: path
          required: true
          description: The label; U__ and _hex_ for characters that a path cannot hold.
          schema: {type: string}
        - {$ref: '#/components/parameters/match'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Texts'}
        default: {$ref: '#/components/responses/Error'}
  /series:
    get:
      tags: [labels]
      operationId: series
      summary: Series of selectors
      parameters:
        - {$ref: '#/components/parameters/matchRequired'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/limit'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Series'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [labels]
      operationId: series-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/Selection'}
      responses:
        '200': {$ref: '#/components/responses/Series'}
        default: {$ref: '#/components/responses/Error'}
  /series/count:
    get:
      tags: [labels]
      operationId: series-count
      summary: 'How many series there are, or are selected'
      parameters:
        - {$ref: '#/components/parameters/match'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Count'}
        default: {$ref: '#/components/responses/Error'}
  /series/moved:
    get:
      tags: [labels]
      operationId: series-moved
      summary: Which series moved most around a time
      description: Compares raw samples from start to time with those from time to end, at most 48 hours in all. Counters are compared by rate.
      parameters:
        - {name: start, in: query, required: true, description: Where the earlier range begins., schema: {$ref: '#/components/schemas/Time'}}
        - {name: time, in: query, required: true, description: Where the later range begins., schema: {$ref: '#/components/schemas/Time'}}
        - {name: end, in: query, required: true, description: Where the later range ends., schema: {$ref: '#/components/schemas/Time'}}
        - {name: limit, in: query, description: 'Groups; 100, and at most 500.', schema: {type: integer, minimum: 0}}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Moved'}
        default: {$ref: '#/components/responses/Error'}
  /search/metric_names:
    get:
      tags: [search]
      operationId: search-metric-names
      summary: Search names of metrics
      parameters:
        - {$ref: '#/components/parameters/search'}
        - {$ref: '#/components/parameters/match'}
        - {$ref: '#/components/parameters/fuzzThreshold'}
        - {$ref: '#/components/parameters/fuzzAlgorithm'}
        - {$ref: '#/components/parameters/caseSensitive'}
        - {$ref: '#/components/parameters/sortBy'}
        - {$ref: '#/components/parameters/sortDirection'}
        - {$ref: '#/components/parameters/includeScore'}
        - {$ref: '#/components/parameters/includeMetadata'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/searchLimit'}
        - {$ref: '#/components/parameters/batchSize'}
      responses:
        '200': {$ref: '#/components/responses/Found'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [search]
      operationId: search-metric-names-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/Search'}
      responses:
        '200': {$ref: '#/components/responses/Found'}
        default: {$ref: '#/components/responses/Error'}
  /search/label_names:
    get:
      tags: [search]
      operationId: search-label-names
      summary: Search names of labels
      parameters:
        - {$ref: '#/components/parameters/search'}
        - {$ref: '#/components/parameters/match'}
        - {$ref: '#/components/parameters/fuzzThreshold'}
        - {$ref: '#/components/parameters/fuzzAlgorithm'}
        - {$ref: '#/components/parameters/caseSensitive'}
        - {$ref: '#/components/parameters/sortBy'}
        - {$ref: '#/components/parameters/sortDirection'}
        - {$ref: '#/components/parameters/includeScore'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/searchLimit'}
        - {$ref: '#/components/parameters/batchSize'}
      responses:
        '200': {$ref: '#/components/responses/Found'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [search]
      operationId: search-label-names-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/Search'}
      responses:
        '200': {$ref: '#/components/responses/Found'}
        default: {$ref: '#/components/responses/Error'}
  /search/label_values:
    get:
      tags: [search]
      operationId: search-label-values
      summary: Search values of a label
      parameters:
        - {name: label, in: query, required: true, description: Whose values., schema: {type: string}}
        - {$ref: '#/components/parameters/search'}
        - {$ref: '#/components/parameters/match'}
        - {$ref: '#/components/parameters/fuzzThreshold'}
        - {$ref: '#/components/parameters/fuzzAlgorithm'}
        - {$ref: '#/components/parameters/caseSensitive'}
        - {$ref: '#/components/parameters/sortBy'}
        - {$ref: '#/components/parameters/sortDirection'}
        - {$ref: '#/components/parameters/includeScore'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/searchLimit'}
        - {$ref: '#/components/parameters/batchSize'}
      responses:
        '200': {$ref: '#/components/responses/Found'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [search]
      operationId: search-label-values-post
      summary: The same with the parameters in a form
      requestBody: {$ref: '#/components/requestBodies/SearchValues'}
      responses:
        '200': {$ref: '#/components/responses/Found'}
        default: {$ref: '#/components/responses/Error'}
  /metadata:
    get:
      tags: [metadata]
      operationId: metadata
      summary: 'Type, help and unit by metric'
      parameters:
        - {name: metric, in: query, description: Only this metric., schema: {type: string}}
        - {name: limit, in: query, description: The most metrics., schema: {type: integer}}
        - {name: limit_per_metric, in: query, description: The most entries of a metric., schema: {type: integer}}
        - {$ref: '#/components/parameters/consistency'}
      responses:
        '200': {$ref: '#/components/responses/Metadata'}
        default: {$ref: '#/components/responses/Error'}
  /targets:
    get:
      tags: [targets]
      operationId: targets
      summary: How all targets fare
      parameters:
        - {name: state, in: query, description: Only these., schema: {type: string, enum: [active, dropped, any]}}
        - {name: scrapePool, in: query, description: Only those of this job., schema: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/Targets'}
        default: {$ref: '#/components/responses/Error'}
  /targets/metadata:
    get:
      tags: [targets]
      operationId: targets-metadata
      summary: What targets say about their metrics
      parameters:
        - {name: match_target, in: query, description: 'Selects targets by their labels, such as {job="node"}.', schema: {type: string}}
        - {name: metric, in: query, description: Only this metric., schema: {type: string}}
        - {name: limit, in: query, description: The most entries., schema: {type: integer}}
      responses:
        '200': {$ref: '#/components/responses/TargetMetadata'}
        default: {$ref: '#/components/responses/Error'}
  /targets/relabel_steps:
    get:
      tags: [targets]
      operationId: targets-relabel-steps
      summary: What the relabelling rules of a job make of labels
      parameters:
        - {name: scrapePool, in: query, required: true, description: The job., schema: {type: string}}
        - {name: labels, in: query, required: true, description: Labels as a JSON object., schema: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/RelabelSteps'}
        default: {$ref: '#/components/responses/Error'}
  /scrape_pools:
    get:
      tags: [targets]
      operationId: scrape-pools
      summary: Names of the jobs that are scraped
      responses:
        '200': {$ref: '#/components/responses/ScrapePools'}
        default: {$ref: '#/components/responses/Error'}
  /scrape_pools/config:
    get:
      tags: [targets]
      operationId: scrape-pools-config
      summary: The configuration of one job
      parameters:
        - {name: scrapePool, in: query, required: true, description: The job., schema: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/ScrapePoolConfig'}
        default: {$ref: '#/components/responses/Error'}
  /rules:
    get:
      tags: [rules]
      operationId: rules
      summary: 'All rules with their alerts, by groups'
      parameters:
        - {name: type, in: query, description: Kind of rules., schema: {type: string, enum: [alert, record]}}
        - {name: 'rule_name[]', in: query, description: Names of rules., schema: {$ref: '#/components/schemas/Texts'}}
        - {name: 'rule_group[]', in: query, description: Names of groups., schema: {$ref: '#/components/schemas/Texts'}}
        - {name: 'file[]', in: query, description: Paths of files., schema: {$ref: '#/components/schemas/Texts'}}
        - {$ref: '#/components/parameters/match'}
        - {name: exclude_alerts, in: query, description: Leave active alerts out., schema: {type: boolean}}
        - {name: group_limit, in: query, description: The most groups., schema: {type: integer, minimum: 1}}
        - {name: group_next_token, in: query, description: Where the last page ended., schema: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/Rules'}
        default: {$ref: '#/components/responses/Error'}
  /rules/{namespace}:
    get:
      tags: [rules]
      operationId: rules-of-namespace
      summary: 'The groups of a namespace as they were written. These calls are Cortex''; Mimir''s are the same below /config/v1/rules'
      parameters:
        - {$ref: '#/components/parameters/namespace'}
      responses:
        '200': {$ref: '#/components/responses/Yaml'}
        default: {$ref: '#/components/responses/PlainError'}
    post:
      tags: [rules]
      operationId: rules-write
      summary: Create or replace a group
      parameters:
        - {$ref: '#/components/parameters/namespace'}
      requestBody:
        required: true
        content:
          application/yaml: {schema: {type: string}}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/PlainError'}
    delete:
      tags: [rules]
      operationId: rules-delete-namespace
      summary: Delete all groups of a namespace
      parameters:
        - {$ref: '#/components/parameters/namespace'}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/PlainError'}
  /rules/{namespace}/{group}:
    get:
      tags: [rules]
      operationId: rules-of-group
      summary: A group as it was written
      parameters:
        - {$ref: '#/components/parameters/namespace'}
        - {$ref: '#/components/parameters/group'}
      responses:
        '200': {$ref: '#/components/responses/Yaml'}
        default: {$ref: '#/components/responses/PlainError'}
    delete:
      tags: [rules]
      operationId: rules-delete-group
      summary: Delete a group
      parameters:
        - {$ref: '#/components/parameters/namespace'}
        - {$ref: '#/components/parameters/group'}
      responses:
        '202': {$ref: '#/components/responses/Accepted'}
        default: {$ref: '#/components/responses/PlainError'}
  /alerts:
    get:
      tags: [rules]
      operationId: alerts
      summary: Alerts that are pending or firing
      responses:
        '200': {$ref: '#/components/responses/Alerts'}
        default: {$ref: '#/components/responses/Error'}
  /alerts/history:
    get:
      tags: [rules]
      operationId: alerts-history
      summary: Every time that an alert fired, who was told, and with what result
      parameters:
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {name: filter, in: query, description: 'Matchers, such as alertname=Down, which all must match.', schema: {$ref: '#/components/schemas/Texts'}}
        - {$ref: '#/components/parameters/limit'}
      responses:
        '200': {$ref: '#/components/responses/AlertsHistory'}
        default: {$ref: '#/components/responses/Error'}
  /alertmanagers:
    get:
      tags: [rules]
      operationId: alertmanagers
      summary: Alertmanagers elsewhere that are told of all alerts
      responses:
        '200': {$ref: '#/components/responses/Alertmanagers'}
        default: {$ref: '#/components/responses/Error'}
  /status/config:
    get:
      tags: [status]
      operationId: status-config
      summary: The node's settings as YAML
      responses:
        '200': {$ref: '#/components/responses/Config'}
        default: {$ref: '#/components/responses/Error'}
  /status/flags:
    get:
      tags: [status]
      operationId: status-flags
      summary: 'The node''s settings by name, also by the names of Prometheus'' flags'
      responses:
        '200': {$ref: '#/components/responses/TextByName'}
        default: {$ref: '#/components/responses/Error'}
  /status/runtimeinfo:
    get:
      tags: [status]
      operationId: status-runtimeinfo
      summary: About the process
      responses:
        '200': {$ref: '#/components/responses/RuntimeInfo'}
        default: {$ref: '#/components/responses/Error'}
  /status/buildinfo:
    get:
      tags: [status]
      operationId: status-buildinfo
      summary: The version of Prometheus' API that Tern speaks
      responses:
        '200': {$ref: '#/components/responses/BuildInfo'}
        default: {$ref: '#/components/responses/Error'}
  /status/cluster:
    get:
      tags: [status]
      operationId: status-cluster
      summary: 'Members, and the node''s Raft groups'
      parameters:
        - {name: nodes, in: query, description: 'all: the view of every member too.', schema: {type: string, enum: [all]}}
      responses:
        '200': {$ref: '#/components/responses/Cluster'}
        default: {$ref: '#/components/responses/Error'}
  /status/account:
    get:
      tags: [status]
      operationId: status-account
      summary: Who asks and what they may do
      responses:
        '200': {$ref: '#/components/responses/Account'}
        default: {$ref: '#/components/responses/Error'}
  /status/tsdb:
    get:
      tags: [status]
      operationId: status-tsdb
      summary: Counts of series of the cluster and what has the most
      parameters:
        - {name: limit, in: query, description: Entries of each list; 10., schema: {type: integer, minimum: 1, maximum: 10000}}
        - {name: topN, in: query, description: The same in VictoriaMetrics' words., schema: {type: integer, minimum: 1, maximum: 10000}}
        - {name: date, in: query, description: Only series with samples on this day in UTC., schema: {type: string, format: date}}
        - {name: focusLabel, in: query, description: Count by the values of this label too., schema: {type: string}}
        - {$ref: '#/components/parameters/match'}
      responses:
        '200': {$ref: '#/components/responses/Tsdb'}
        default: {$ref: '#/components/responses/Error'}
  /status/tsdb/blocks:
    get:
      tags: [status]
      operationId: status-tsdb-blocks
      summary: The node's sealed runs
      responses:
        '200': {$ref: '#/components/responses/Blocks'}
        default: {$ref: '#/components/responses/Error'}
  /status/walreplay:
    get:
      tags: [status]
      operationId: status-walreplay
      summary: 'Answered before the node is ready; Raft logs are replayed without a count, so it is always 0'
      responses:
        '200': {$ref: '#/components/responses/WalReplay'}
        default: {$ref: '#/components/responses/Error'}
  /status/self_metrics:
    get:
      tags: [status]
      operationId: status-self-metrics
      summary: The node's own metrics as JSON
      parameters:
        - {name: metric_name_pattern, in: query, description: A regular expression for whole names., schema: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/Families'}
        default: {$ref: '#/components/responses/Error'}
  /status/refused_samples:
    get:
      tags: [status]
      operationId: status-refused-samples
      summary: What the cluster has not stored in the last day, by sender and cause
      responses:
        '200': {$ref: '#/components/responses/RefusedSamples'}
        default: {$ref: '#/components/responses/Error'}
  /status/active_queries:
    get:
      tags: [status]
      operationId: status-active-queries
      summary: What the node evaluates now
      responses:
        '200': {$ref: '#/components/responses/ActiveQueries'}
        default: {$ref: '#/components/responses/Error'}
  /status/top_queries:
    get:
      tags: [status]
      operationId: status-top-queries
      summary: What cost the node most lately
      parameters:
        - {name: topN, in: query, description: Entries of each list; 20., schema: {type: integer}}
        - {name: maxLifetime, in: query, description: How far to look back; 10m., schema: {$ref: '#/components/schemas/Duration'}}
      responses:
        '200': {$ref: '#/components/responses/TopQueries'}
        default: {$ref: '#/components/responses/Error'}
  /status/metric_names_stats:
    get:
      tags: [status]
      operationId: status-metric-names-stats
      summary: How often queries have asked for each metric
      parameters:
        - {name: limit, in: query, description: The most metrics; 1000., schema: {type: integer}}
        - {name: le, in: query, description: Only metrics with at most so many requests., schema: {type: integer}}
        - {name: match_pattern, in: query, description: A regular expression for whole names., schema: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/NameUse'}
        default: {$ref: '#/components/responses/Error'}
  /features:
    get:
      tags: [status]
      operationId: features
      summary: What the server can do
      responses:
        '200': {$ref: '#/components/responses/Features'}
        default: {$ref: '#/components/responses/Error'}
  /notifications:
    get:
      tags: [status]
      operationId: notifications
      summary: What the node wants people to know
      responses:
        '200': {$ref: '#/components/responses/Notifications'}
        default: {$ref: '#/components/responses/Error'}
  /openapi.yaml:
    get:
      tags: [status]
      operationId: openapi
      summary: This description
      parameters:
        - name: openapi_version
          in: query
          description: With 3.2 the live notifications are described too.
          schema: {type: string, enum: ['3.1', '3.1.0', '3.2', '3.2.0']}
      responses:
        '200':
          description: The description.
          content:
            application/yaml: {schema: {type: string}}
  /admin/tsdb/delete_series:
    post:
      tags: [admin]
      operationId: delete-series
      summary: Delete samples on all nodes; needs web.enable_admin_api
      parameters:
        - {$ref: '#/components/parameters/matchRequired'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
      responses:
        '204': {description: Deleted.}
        default: {$ref: '#/components/responses/Error'}
    put:
      tags: [admin]
      operationId: delete-series-put
      summary: The same
      parameters:
        - {$ref: '#/components/parameters/matchRequired'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
      responses:
        '204': {description: Deleted.}
        default: {$ref: '#/components/responses/Error'}
  /admin/tsdb/clean_tombstones:
    post:
      tags: [admin]
      operationId: clean-tombstones
      summary: What was deleted leaves the node's disk; needs web.enable_admin_api
      responses:
        '204': {description: Done.}
        default: {$ref: '#/components/responses/Error'}
    put:
      tags: [admin]
      operationId: clean-tombstones-put
      summary: The same
      responses:
        '204': {description: Done.}
        default: {$ref: '#/components/responses/Error'}
  /admin/tsdb/snapshot:
    post:
      tags: [admin]
      operationId: snapshot
      summary: A copy of the node's data directory; needs web.enable_admin_api
      parameters:
        - {name: skip_head, in: query, description: Leave what waits in memory to the copy's log., schema: {type: boolean}}
      responses:
        '200': {$ref: '#/components/responses/Snapshot'}
        default: {$ref: '#/components/responses/Error'}
    put:
      tags: [admin]
      operationId: snapshot-put
      summary: The same
      parameters:
        - {name: skip_head, in: query, description: Leave what waits in memory to the copy's log., schema: {type: boolean}}
      responses:
        '200': {$ref: '#/components/responses/Snapshot'}
        default: {$ref: '#/components/responses/Error'}
  /admin/cluster/members:
    get:
      tags: [admin]
      operationId: cluster-members
      summary: Members of the cluster
      responses:
        '200': {$ref: '#/components/responses/Members'}
        default: {$ref: '#/components/responses/Error'}
  /admin/cluster/remove:
    post:
      tags: [admin]
      operationId: cluster-remove
      summary: 'Remove a node for ever, after its shards have moved'
      parameters:
        - {name: node, in: query, required: true, description: Its id., schema: {type: integer}}
      responses:
        '200': {$ref: '#/components/responses/Done'}
        default: {$ref: '#/components/responses/Error'}
  /admin/cluster/replace:
    post:
      tags: [admin]
      operationId: cluster-replace
      summary: Give a node's shards to another one
      parameters:
        - {name: old, in: query, required: true, description: Who goes., schema: {type: integer}}
        - {name: new, in: query, required: true, description: Who comes., schema: {type: integer}}
      responses:
        '200': {$ref: '#/components/responses/Done'}
        default: {$ref: '#/components/responses/Error'}
  /admin/cluster/transfer-leader:
    post:
      tags: [admin]
      operationId: cluster-transfer-leader
      summary: Give the leadership of a group to another voter
      parameters:
        - {name: group, in: query, required: true, description: Number of the group., schema: {type: integer}}
        - {name: to, in: query, description: Id of a voter; any other one., schema: {type: integer}}
      responses:
        '200': {$ref: '#/components/responses/Done'}
        default: {$ref: '#/components/responses/Error'}
  /write:
    post:
      tags: [write]
      operationId: remote-write
      summary: Prometheus' remote write 1.0 and 2.0
      requestBody:
        required: true
        content:
          application/x-protobuf;proto=prometheus.WriteRequest: {schema: {$ref: '#/components/schemas/Bytes'}}
          application/x-protobuf;proto=io.prometheus.write.v2.Request: {schema: {$ref: '#/components/schemas/Bytes'}}
      responses:
        '204': {description: Every sample is on the disks of a majority.}
        default: {$ref: '#/components/responses/PlainError'}
  /otlp/v1/metrics:
    post:
      tags: [write]
      operationId: otlp-metrics
      summary: OpenTelemetry metrics
      requestBody:
        required: true
        content:
          application/x-protobuf: {schema: {$ref: '#/components/schemas/Bytes'}}
          application/json: {schema: {type: object}}
      responses:
        '200':
          description: 'Written; what could not be is in the partial success. In the encoding of the request.'
          content:
            application/x-protobuf: {schema: {$ref: '#/components/schemas/Bytes'}}
            application/json: {schema: {type: object}}
        default:
          description: A google.rpc.Status in the encoding of the request.
  /import:
    post:
      tags: [write]
      operationId: import
      summary: 'Series as JSON lines, of any length'
      parameters:
        - {$ref: '#/components/parameters/extraLabel'}
      requestBody: {$ref: '#/components/requestBodies/Lines'}
      responses:
        '204': {description: Written.}
        default: {$ref: '#/components/responses/NativeError'}
  /import/csv:
    post:
      tags: [write]
      operationId: import-csv
      summary: 'CSV, of any length'
      parameters:
        - name: format
          in: query
          required: true
          description: What the columns hold.
          schema: {type: string, examples: ['1:label:host,2:metric:load,3:time:unix_s']}
        - {$ref: '#/components/parameters/extraLabel'}
      requestBody: {$ref: '#/components/requestBodies/Lines'}
      responses:
        '204': {description: Written.}
        default: {$ref: '#/components/responses/NativeError'}
  /import/prometheus:
    post:
      tags: [write]
      operationId: import-prometheus
      summary: Prometheus' text format or OpenMetrics
      parameters:
        - {$ref: '#/components/parameters/importTimestamp'}
        - {$ref: '#/components/parameters/extraLabel'}
      requestBody: {$ref: '#/components/requestBodies/Exposition'}
      responses:
        '204': {description: Written.}
        default: {$ref: '#/components/responses/NativeError'}
  /import/prometheus/{path}:
    post:
      tags: [write]
      operationId: import-pushed
      summary: Replaces the pushed metrics of the same names in a group, as a Pushgateway does; also at /metrics/job/…
      parameters:
        - {$ref: '#/components/parameters/pushPath'}
        - {$ref: '#/components/parameters/pushExpire'}
        - {$ref: '#/components/parameters/importTimestamp'}
        - {$ref: '#/components/parameters/extraLabel'}
      requestBody: {$ref: '#/components/requestBodies/Exposition'}
      responses:
        '200': {description: Written.}
        default: {$ref: '#/components/responses/PlainError'}
    put:
      tags: [write]
      operationId: import-pushed-put
      summary: Replaces all metrics of a group
      parameters:
        - {$ref: '#/components/parameters/pushPath'}
        - {$ref: '#/components/parameters/pushExpire'}
        - {$ref: '#/components/parameters/importTimestamp'}
        - {$ref: '#/components/parameters/extraLabel'}
      requestBody: {$ref: '#/components/requestBodies/Exposition'}
      responses:
        '200': {description: Written.}
        default: {$ref: '#/components/responses/PlainError'}
    delete:
      tags: [write]
      operationId: import-pushed-delete
      summary: Deletes a group
      parameters:
        - {$ref: '#/components/parameters/pushPath'}
        - {$ref: '#/components/parameters/extraLabel'}
      responses:
        '202': {description: Its series have ended.}
        default: {$ref: '#/components/responses/PlainError'}
  /read:
    post:
      tags: [read]
      operationId: remote-read
      summary: 'Prometheus'' remote read, samples or streamed chunks'
      requestBody:
        required: true
        content:
          application/x-protobuf: {schema: {$ref: '#/components/schemas/Bytes'}}
      responses:
        '200':
          description: The series.
          content:
            application/x-protobuf: {schema: {$ref: '#/components/schemas/Bytes'}}
            application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse: {schema: {$ref: '#/components/schemas/Bytes'}}
        default: {$ref: '#/components/responses/PlainError'}
  /export:
    get:
      tags: [read]
      operationId: export
      summary: Whole series as JSON lines
      parameters:
        - {$ref: '#/components/parameters/matchRequired'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/rowsPerLine'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Lines'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [read]
      operationId: export-post
      summary: The same; the parameters may stand in a form
      responses:
        '200': {$ref: '#/components/responses/Lines'}
        default: {$ref: '#/components/responses/Error'}
  /export/digest:
    get:
      tags: [read]
      operationId: export-digest
      summary: Count and hash of what an export would hold, by which `tern backup` finds days that have changed
      parameters:
        - {$ref: '#/components/parameters/matchRequired'}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200':
          description: The digest.
          content:
            application/json:
              schema:
                type: object
                required: [status, data]
                properties:
                  status: {type: string}
                  data:
                    type: object
                    required: [samples, hash, aged, historyMs]
                    properties:
                      samples: {type: integer}
                      hash: {type: string, description: 'Over labels, times and values. It may change with the version of Tern.'}
                      aged: {type: boolean, description: Retention has dropped or rolled up samples from `start` on.}
                      refilled: {type: boolean, description: Whether the day of start is within the raw retention and has raw samples on disk.}
                      historyMs: {type: integer, description: How long samples or aggregates are kept.}
        default: {$ref: '#/components/responses/Error'}
  /export/csv:
    get:
      tags: [read]
      operationId: export-csv
      summary: Samples as CSV
      parameters:
        - {$ref: '#/components/parameters/matchRequired'}
        - name: format
          in: query
          required: true
          description: The fields of a row.
          schema: {type: string, examples: ['__name__,job,__value__,__timestamp__']}
        - {$ref: '#/components/parameters/start'}
        - {$ref: '#/components/parameters/end'}
        - {$ref: '#/components/parameters/consistency'}
        - {$ref: '#/components/parameters/extraLabel'}
        - {$ref: '#/components/parameters/extraFilters'}
      responses:
        '200': {$ref: '#/components/responses/Csv'}
        default: {$ref: '#/components/responses/Error'}
    post:
      tags: [read]
      operationId: export-csv-post
      summary: The same; the parameters may stand in a form
      responses:
        '200': {$ref: '#/components/responses/Csv'}
        default: {$ref: '#/components/responses/Error'}
  /kv/{key}:
    get:
      tags: [documents]
      operationId: kv-read
      summary: Read a document
      parameters:
        - {$ref: '#/components/parameters/key'}
      responses:
        '200': {$ref: '#/components/responses/Document'}
        default: {$ref: '#/components/responses/Error'}
    put:
      tags: [documents]
      operationId: kv-write
      summary: Write a document
      parameters:
        - {$ref: '#/components/parameters/key'}
        - {$ref: '#/components/parameters/ifMatch'}
        - {$ref: '#/components/parameters/ifNoneMatch'}
      requestBody:
        required: true
        content:
          text/plain: {schema: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/DocumentVersion'}
        '412': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      tags: [documents]
      operationId: kv-delete
      summary: Delete a document
      parameters:
        - {$ref: '#/components/parameters/key'}
        - {$ref: '#/components/parameters/ifMatch'}
      responses:
        '200': {$ref: '#/components/responses/DocumentVersion'}
        '412': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}
  /saved/{kind}:
    get:
      tags: [documents]
      operationId: saved-list
      summary: What people have kept for their team
      parameters:
        - {$ref: '#/components/parameters/savedKind'}
      responses:
        '200': {$ref: '#/components/responses/Documents'}
        default: {$ref: '#/components/responses/Error'}
  /saved/{kind}/{name}:
    get:
      tags: [documents]
      operationId: saved-read
      summary: Read one of them
      parameters:
        - {$ref: '#/components/parameters/savedKind'}
        - {$ref: '#/components/parameters/savedName'}
      responses:
        '200': {$ref: '#/components/responses/Document'}
        default: {$ref: '#/components/responses/Error'}
    put:
      tags: [documents]
      operationId: saved-write
      summary: Keep JSON under a name; needs the role write
      parameters:
        - {$ref: '#/components/parameters/savedKind'}
        - {$ref: '#/components/parameters/savedName'}
        - {$ref: '#/components/parameters/ifMatch'}
        - {$ref: '#/components/parameters/ifNoneMatch'}
      requestBody:
        required: true
        content:
          application/json: {schema: {}}
      responses:
        '200': {$ref: '#/components/responses/DocumentVersion'}
        '412': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      tags: [documents]
      operationId: saved-delete
      summary: Forget one of them; needs the role write
      parameters:
        - {$ref: '#/components/parameters/savedKind'}
        - {$ref: '#/components/parameters/savedName'}
        - {$ref: '#/components/parameters/ifMatch'}
      responses:
        '200': {$ref: '#/components/responses/DocumentVersion'}
        '412': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}
