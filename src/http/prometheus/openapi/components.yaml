components:
  parameters:
    query: {name: query, in: query, required: true, description: PromQL., schema: {type: string, examples: [up]}}
    time: {name: time, in: query, description: When to evaluate; now., schema: {$ref: '#/components/schemas/Time'}}
    start: {name: start, in: query, description: Nothing older., schema: {$ref: '#/components/schemas/Time'}}
    end: {name: end, in: query, description: Nothing newer., schema: {$ref: '#/components/schemas/Time'}}
    startRequired: {name: start, in: query, required: true, description: The first step., schema: {$ref: '#/components/schemas/Time'}}
    endRequired: {name: end, in: query, required: true, description: No step after this., schema: {$ref: '#/components/schemas/Time'}}
    step: {name: step, in: query, required: true, description: From one step to the next., schema: {$ref: '#/components/schemas/Duration'}}
    timeout: {name: timeout, in: query, description: At most the setting query.timeout., schema: {$ref: '#/components/schemas/Duration'}}
    lookbackDelta:
      name: lookback_delta
      in: query
      description: How old a sample may be; the setting query.lookback.
      schema: {$ref: '#/components/schemas/Duration'}
    countFirstValue:
      name: count_first_value
      in: query
      description: rate, irate and increase count the first value of a counter that appears on a target which was scraped without it before.
      schema: {type: boolean}
    stats: {name: stats, in: query, description: 'Statistics: all has them for each step too.', schema: {type: string, enum: ['true', all]}}
    limit: {name: limit, in: query, description: The most results; 0 for all., schema: {type: integer, minimum: 0}}
    match: {name: 'match[]', in: query, description: 'Selectors, of which one must match.', schema: {$ref: '#/components/schemas/Texts'}}
    matchRequired:
      name: match[]
      in: query
      required: true
      description: Selectors, of which one must match.
      schema: {$ref: '#/components/schemas/Texts'}
    consistency:
      name: consistency
      in: query
      description: strong sees everything acknowledged before; eventual what the node has, also without a majority.
      schema: {type: string, enum: [strong, eventual]}
    extraLabel:
      name: extra_label
      in: query
      description: NAME=VALUE that every series must have, or on writes is given.
      schema: {$ref: '#/components/schemas/Texts'}
    extraFilters:
      name: extra_filters[]
      in: query
      description: Selectors that every series must meet too, all of them.
      schema: {$ref: '#/components/schemas/Texts'}
    roundDigits:
      name: round_digits
      in: query
      description: Digits behind the point.
      schema: {type: integer, minimum: 0, maximum: 100}
    search: {name: 'search[]', in: query, description: 'Terms, of which one must be found.', schema: {$ref: '#/components/schemas/Texts'}}
    fuzzThreshold: {name: fuzz_threshold, in: query, description: Percent of likeness., schema: {$ref: '#/components/schemas/Percent'}}
    fuzzAlgorithm:
      name: fuzz_alg
      in: query
      description: How likeness is measured; subsequence.
      schema: {$ref: '#/components/schemas/FuzzAlgorithm'}
    caseSensitive: {name: case_sensitive, in: query, description: Yes unless said otherwise., schema: {type: boolean}}
    sortBy: {name: sort_by, in: query, description: 'By text, or the best first.', schema: {$ref: '#/components/schemas/SortBy'}}
    sortDirection: {name: sort_dir, in: query, description: Of texts., schema: {$ref: '#/components/schemas/SortDirection'}}
    includeScore: {name: include_score, in: query, description: Show scores., schema: {type: boolean}}
    includeMetadata: {name: include_metadata, in: query, description: 'Show type, help and unit.', schema: {type: boolean}}
    searchLimit: {name: limit, in: query, description: The most results; 100., schema: {type: integer, minimum: 1}}
    batchSize: {name: batch_size, in: query, description: Results of a line; 100., schema: {type: integer, minimum: 1}}
    rowsPerLine: {name: max_rows_per_line, in: query, description: Samples of a line., schema: {type: integer, minimum: 0}}
    importTimestamp:
      name: timestamp
      in: query
      description: Milliseconds, for samples that say none.
      schema: {type: integer}
    pushExpire: {name: expire, in: query, description: How long the group stays after this push; 0 is until it is deleted., schema: {type: string}}
    pushPath:
      name: path
      in: path
      required: true
      description: metrics/job/JOB and any number of NAME/VALUE; slashes stay as they are.
      schema: {type: string}
    namespace: {name: namespace, in: path, required: true, description: Of a rule file its path., schema: {type: string}}
    group: {name: group, in: path, required: true, description: Name of the group., schema: {type: string}}
    key: {name: key, in: path, required: true, description: May hold slashes., schema: {type: string}}
    keep: {name: keep, in: query, description: Which results a limit leaves; without it the first., schema: {type: string, enum: [largest]}}
    columns:
      name: columns
      in: query
      description: Write series as one number a step where most steps have one, which browsers read ten times as fast as times with texts.
      schema: {type: boolean}
    savedKind: {name: kind, in: path, required: true, description: What it is., schema: {type: string, enum: [query, dashboard]}}
    savedName: {name: name, in: path, required: true, description: Any text of at most 100 bytes., schema: {type: string}}
    ifMatch: {name: If-Match, in: header, description: A version in quotes that must be the newest., schema: {type: string}}
    ifNoneMatch: {name: If-None-Match, in: header, description: '* when there must be no such document.', schema: {type: string}}
  requestBodies:
    Query:
      required: true
      content:
        application/x-www-form-urlencoded:
          schema:
            type: object
            required: [query]
            properties:
              query: {type: string}
              time: {$ref: '#/components/schemas/Time'}
              timeout: {$ref: '#/components/schemas/Duration'}
              limit: {type: integer}
              lookback_delta: {$ref: '#/components/schemas/Duration'}
              count_first_value: {type: boolean}
              stats: {type: string}
    QueryRange:
      required: true
      content:
        application/x-www-form-urlencoded:
          schema:
            type: object
            required: [query, start, end, step]
            properties:
              query: {type: string}
              start: {$ref: '#/components/schemas/Time'}
              end: {$ref: '#/components/schemas/Time'}
              step: {$ref: '#/components/schemas/Duration'}
              timeout: {$ref: '#/components/schemas/Duration'}
              limit: {type: integer}
              lookback_delta: {$ref: '#/components/schemas/Duration'}
              count_first_value: {type: boolean}
              stats: {type: string}
    Exemplars:
      required: true
      content:
        application/x-www-form-urlencoded:
          schema:
            type: object
            required: [query]
            properties:
              query: {type: string}
              start: {$ref: '#/components/schemas/Time'}
              end: {$ref: '#/components/schemas/Time'}
    Expression:
      required: true
      content:
        application/x-www-form-urlencoded:
          schema: {type: object, required: [query], properties: {query: {type: string}}}
    Selection:
      required: true
      content:
        application/x-www-form-urlencoded:
          schema:
            type: object
            properties:
              match[]: {$ref: '#/components/schemas/Texts'}
              start: {$ref: '#/components/schemas/Time'}
              end: {$ref: '#/components/schemas/Time'}
              limit: {type: integer}
    Search:
      required: true
      content:
        application/x-www-form-urlencoded:
          schema: {$ref: '#/components/schemas/SearchForm'}
    SearchValues:
      required: true
      content:
        application/x-www-form-urlencoded:
          schema:
            allOf:
              - {$ref: '#/components/schemas/SearchForm'}
              - {type: object, required: [label], properties: {label: {type: string}}}
    Lines:
      required: true
      content:
        text/plain: {schema: {type: string}}
    Exposition:
      required: true
      content:
        text/plain: {schema: {type: string}}
        application/openmetrics-text: {schema: {type: string}}
  responses:
    Error:
      description: 'What is wrong. 503 has Retry-After: the same may succeed soon.'
      content:
        application/json: {schema: {$ref: '#/components/schemas/Error'}}
    NativeError:
      description: What is wrong and what to do about it.
      content:
        application/json:
          schema:
            type: object
            required: [error, hint]
            additionalProperties: false
            properties: {error: {type: string}, hint: {type: string}}
    PlainError:
      description: What is wrong.
      content:
        text/plain: {schema: {type: string}}
    Conflict:
      description: The condition does not hold; nothing has changed.
      content:
        application/json:
          schema:
            type: object
            required: [status, errorType, error, data]
            properties:
              status: {type: string, enum: [error]}
              errorType: {type: string, enum: [conflict]}
              error: {type: string}
              data: {type: object, required: [version], properties: {version: {type: [integer, 'null']}}}
    Lines:
      description: JSON lines.
      content:
        application/stream+json: {schema: {type: string}}
    Csv:
      description: Rows.
      content:
        text/csv: {schema: {type: string}}
    Found:
      description: Lines with results, then one that says whether there are more.
      content:
        application/x-ndjson: {schema: {type: string}}
    Query:
      description: The result.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/QueryData'}
              warnings: {$ref: '#/components/schemas/Texts'}
              infos: {$ref: '#/components/schemas/Texts'}
    Exemplars:
      description: Exemplars by series.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: array, items: {$ref: '#/components/schemas/SeriesExemplars'}}
              warnings: {$ref: '#/components/schemas/Texts'}
              infos: {$ref: '#/components/schemas/Texts'}
    Text:
      description: A text.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: string}
    Tree:
      description: The tree.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/Node'}
    Texts:
      description: Sorted texts.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/Texts'}
              warnings: {$ref: '#/components/schemas/Texts'}
              infos: {$ref: '#/components/schemas/Texts'}
    TextByName:
      description: Texts by name.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, additionalProperties: {type: string}}
    Series:
      description: Their labels.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: array, items: {$ref: '#/components/schemas/Labels'}}
              warnings: {$ref: '#/components/schemas/Texts'}
              infos: {$ref: '#/components/schemas/Texts'}
    Count:
      description: One number.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: array, minItems: 1, maxItems: 1, items: {type: integer}}
              warnings: {$ref: '#/components/schemas/Texts'}
              infos: {$ref: '#/components/schemas/Texts'}
    Moved:
      description: A group for each metric and direction, the highest score first.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: object
                required: [compared, moved, groups]
                additionalProperties: false
                properties:
                  compared: {type: integer, description: Series.}
                  moved: {type: integer, description: Series.}
                  groups:
                    type: array
                    items:
                      type: object
                      required: [metric, direction, score, series, shared, strongest]
                      additionalProperties: false
                      properties:
                        metric: {type: string}
                        direction: {type: string, enum: [rose, fell, began, ended, restarted]}
                        score: {type: number, description: 'From 0 to 1: the relative change of the strongest series, lessened by its noise.'}
                        series: {type: integer}
                        shared: {$ref: '#/components/schemas/Labels'}
                        strongest:
                          type: object
                          required: [labels, isRate]
                          additionalProperties: false
                          properties:
                            labels: {$ref: '#/components/schemas/Labels'}
                            isRate: {type: boolean, description: Whether the means are per second.}
                            before: {type: number, description: The mean; absent without samples.}
                            after: {type: number, description: The mean; absent without samples.}
              warnings: {$ref: '#/components/schemas/Texts'}
              infos: {$ref: '#/components/schemas/Texts'}
    Metadata:
      description: Entries by metric.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, additionalProperties: {type: array, items: {$ref: '#/components/schemas/Metadata'}}}
              warnings: {$ref: '#/components/schemas/Texts'}
              infos: {$ref: '#/components/schemas/Texts'}
    Targets:
      description: All targets of the cluster.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/Targets'}
    TargetMetadata:
      description: An entry for each target and metric.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: array, items: {$ref: '#/components/schemas/TargetMetadata'}}
    RelabelSteps:
      description: What each rule makes of the labels.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [steps], additionalProperties: false, properties: {steps: {type: array, items: {$ref: '#/components/schemas/RelabelStep'}}}}
    ScrapePoolConfig:
      description: The job with its defaults and without its secrets.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [yaml], additionalProperties: false, properties: {yaml: {type: string}}}
    ScrapePools:
      description: Names of the jobs.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [scrapePools], additionalProperties: false, properties: {scrapePools: {$ref: '#/components/schemas/Texts'}}}
    Yaml:
      description: YAML.
      content:
        application/yaml: {schema: {type: string}}
    Accepted:
      description: It holds for the whole cluster.
      content:
        application/json:
          schema: {type: object, required: [status], additionalProperties: false, properties: {status: {$ref: '#/components/schemas/Success'}}}
    BuildInfo:
      description: The version of the API.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: object
                additionalProperties: {type: string}
                properties:
                  features: {type: object, additionalProperties: {type: string}}
    Rules:
      description: Groups with their rules.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: object
                required: [groups]
                additionalProperties: false
                properties:
                  groups: {type: array, items: {$ref: '#/components/schemas/RuleGroup'}}
                  groupNextToken: {type: string}
    Alerts:
      description: Alerts.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: object
                required: [alerts]
                additionalProperties: false
                properties:
                  alerts: {type: array, items: {$ref: '#/components/schemas/Alert'}}
    AlertsHistory:
      description: The newest episode first.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: object
                required: [episodes]
                additionalProperties: false
                properties: {episodes: {type: array, items: {$ref: '#/components/schemas/Episode'}}}
    Alertmanagers:
      description: Where alerts are posted to.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/Alertmanagers'}
    Config:
      description: YAML.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [yaml], additionalProperties: false, properties: {yaml: {type: string}}}
    RuntimeInfo:
      description: The process.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/RuntimeInfo'}
    Cluster:
      description: The cluster as the node sees it.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/Cluster'}
    Members:
      description: The members.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/Members'}
    Tsdb:
      description: Counts.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/Tsdb'}
    Blocks:
      description: Runs.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [blocks], additionalProperties: false, properties: {blocks: {type: array, items: {$ref: '#/components/schemas/Block'}}}}
    WalReplay:
      description: Always 0.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/WalReplay'}
    Families:
      description: Families in protobuf's JSON form.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: array, items: {$ref: '#/components/schemas/Family'}}
    RefusedSamples:
      description: An entry for each protocol, sender and cause; who has lost most comes first.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: object
                required: [refusals, silentNodes]
                additionalProperties: false
                properties:
                  refusals: {type: array, items: {$ref: '#/components/schemas/Refusal'}}
                  silentNodes: {type: array, items: {type: integer}, description: Nodes whose entries are missing.}
    ActiveQueries:
      description: Queries.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: array, items: {$ref: '#/components/schemas/ActiveQuery'}}
    TopQueries:
      description: Lists.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/TopQueries'}
    NameUse:
      description: The least wanted first.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {$ref: '#/components/schemas/NameUse'}
    Features:
      description: Yes or no by category and name.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, additionalProperties: {type: object, additionalProperties: {type: boolean}}}
    Notifications:
      description: What holds.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: array, items: {$ref: '#/components/schemas/Notification'}}
    Snapshot:
      description: Its folder below snapshots.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [name], additionalProperties: false, properties: {name: {type: string}}}
    Done:
      description: What was done.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object}
    Document:
      description: The document; its version is the ETag too.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [key, version, value], additionalProperties: false, properties: {key: {type: string}, version: {type: integer}, value: {type: string}}}
    Documents:
      description: The documents by their names.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: array
                items: {type: object, required: [key, version, value], additionalProperties: false, properties: {key: {type: string}, version: {type: integer}, value: {type: string}}}
    Account:
      description: The account; without accounts nobody has a name and everybody every role.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data:
                type: object
                required: [name, roles, admin]
                additionalProperties: false
                properties:
                  name: {type: [string, 'null']}
                  roles: {type: array, items: {type: string, enum: [read, write, admin]}}
                  admin: {type: boolean, description: Whether web.admin allows this address and the account has the role.}
    DocumentVersion:
      description: The new version.
      content:
        application/json:
          schema:
            type: object
            required: [status, data]
            additionalProperties: false
            properties:
              status: {$ref: '#/components/schemas/Success'}
              data: {type: object, required: [key, version], additionalProperties: false, properties: {key: {type: string}, version: {type: integer}}}
  schemas:
    Success: {type: string, enum: [success]}
    Error:
      type: object
      required: [status, errorType, error]
      additionalProperties: false
      properties:
        status: {type: string, enum: [error]}
        errorType: {type: string, enum: [bad_data, execution, canceled, timeout, internal, unavailable, not_found]}
        error: {type: string}
    Bytes: {type: string, contentEncoding: binary}
    Texts: {type: array, items: {type: string}}
    None: {type: array, maxItems: 0}
    Time:
      description: Unix seconds or RFC 3339.
      oneOf: [{type: number}, {type: string, format: date-time}]
    Duration:
      description: Seconds or Prometheus' form.
      oneOf: [{type: number}, {type: string, examples: [1h30m]}]
    Percent: {type: integer, minimum: 0, maximum: 100}
    FuzzAlgorithm: {type: string, enum: [subsequence, jarowinkler]}
    SortBy: {type: string, enum: [alpha, score]}
    SortDirection: {type: string, enum: [asc, dsc]}
    Episode:
      type: object
      required: [fingerprint, labels, startsAt, endsAt, notifications]
      additionalProperties: false
      properties:
        fingerprint: {type: string}
        labels: {type: object, additionalProperties: {type: string}}
        startsAt: {type: string, format: date-time}
        endsAt: {type: [string, 'null'], format: date-time}
        notifications: {type: array, items: {$ref: '#/components/schemas/AlertNotification'}}
    AlertNotification:
      type: object
      required: [at, status, route, receiver, integration, reason, result, error, attempts, key, nextAt]
      additionalProperties: false
      properties:
        at: {type: string, format: date-time}
        status: {type: string, enum: [firing, resolved]}
        route: {type: string, description: The matchers that led there and the labels of the group.}
        receiver: {type: string}
        integration: {type: string, examples: ['webhook[0]']}
        reason: {type: string}
        result: {type: string, enum: [delivered, failed, refused]}
        error: {type: string}
        attempts: {type: integer, minimum: 1}
        key: {type: string, description: The idempotency key that the receiver was sent.}
        nextAt: {type: [string, 'null'], format: date-time}
    SearchForm:
      type: object
      properties:
        search[]: {$ref: '#/components/schemas/Texts'}
        match[]: {$ref: '#/components/schemas/Texts'}
        fuzz_threshold: {$ref: '#/components/schemas/Percent'}
        fuzz_alg: {$ref: '#/components/schemas/FuzzAlgorithm'}
        case_sensitive: {type: boolean}
        sort_by: {$ref: '#/components/schemas/SortBy'}
        sort_dir: {$ref: '#/components/schemas/SortDirection'}
        include_score: {type: boolean}
        include_metadata: {type: boolean, description: Of metric names.}
        start: {$ref: '#/components/schemas/Time'}
        end: {$ref: '#/components/schemas/Time'}
        limit: {type: integer, minimum: 1}
        batch_size: {type: integer, minimum: 1}
    Labels: {type: object, additionalProperties: {type: string}}
    Value:
      description: Unix seconds and a number as text.
      type: array
      minItems: 2
      maxItems: 2
      items: {oneOf: [{type: number}, {type: string}]}
    HistogramValue:
      description: Unix seconds and a native histogram.
      type: array
      minItems: 2
      maxItems: 2
      items: {oneOf: [{type: number}, {$ref: '#/components/schemas/Histogram'}]}
    Histogram:
      type: object
      required: [count, sum]
      additionalProperties: false
      properties:
        count: {type: string}
        sum: {type: string}
        buckets:
          description: 'Rule (0: the upper end belongs to it, 1: the lower, 2: none, 3: both), lower end, upper end, count.'
          type: array
          items: {type: array, minItems: 4, maxItems: 4, items: {oneOf: [{type: number}, {type: string}]}}
    QueryData:
      oneOf:
        - type: object
          required: [resultType, result]
          additionalProperties: false
          properties:
            resultType: {type: string, enum: [vector]}
            result: {type: array, items: {$ref: '#/components/schemas/Sample'}}
            stats: {$ref: '#/components/schemas/QueryStats'}
        - type: object
          required: [resultType, result]
          additionalProperties: false
          properties:
            resultType: {type: string, enum: [matrix]}
            result: {type: array, items: {$ref: '#/components/schemas/SampleRow'}}
            stats: {$ref: '#/components/schemas/QueryStats'}
        - type: object
          required: [resultType, result]
          additionalProperties: false
          properties:
            resultType: {type: string, enum: [scalar, string]}
            result: {$ref: '#/components/schemas/Value'}
            stats: {$ref: '#/components/schemas/QueryStats'}
    Sample:
      description: With a value or a histogram.
      type: object
      required: [metric]
      additionalProperties: false
      properties:
        metric: {$ref: '#/components/schemas/Labels'}
        value: {$ref: '#/components/schemas/Value'}
        histogram: {$ref: '#/components/schemas/HistogramValue'}
    SampleRow:
      description: With values, histograms or both; with a start and a column instead of values when columns were asked for.
      type: object
      required: [metric]
      additionalProperties: false
      properties:
        metric: {$ref: '#/components/schemas/Labels'}
        values: {type: array, items: {$ref: '#/components/schemas/Value'}}
        start: {type: number, description: 'Of the column, in seconds.'}
        column: {type: array, items: {type: [number, string, 'null']}, description: 'null where there is no value; texts are +Inf, -Inf and NaN.'}
        histograms: {type: array, items: {$ref: '#/components/schemas/HistogramValue'}}
    QueryStats:
      type: object
      required: [timings, samples]
      additionalProperties: false
      properties:
        timings:
          description: Seconds.
          type: object
          required: [evalTotalTime, resultSortTime, queryPreparationTime, innerEvalTime, execQueueTime, execTotalTime]
          additionalProperties: {type: number}
        samples:
          type: object
          required: [totalQueryableSamples, samplesRead, peakSamples]
          additionalProperties: false
          properties:
            totalQueryableSamples: {type: integer}
            samplesRead: {type: integer}
            peakSamples: {type: integer}
            totalQueryableSamplesPerStep: {$ref: '#/components/schemas/Steps'}
            samplesReadPerStep: {$ref: '#/components/schemas/Steps'}
    Steps:
      description: Unix seconds and a count.
      type: array
      items: {type: array, minItems: 2, maxItems: 2, items: {type: number}}
    SeriesExemplars:
      type: object
      required: [seriesLabels, exemplars]
      additionalProperties: false
      properties:
        seriesLabels: {$ref: '#/components/schemas/Labels'}
        exemplars:
          type: array
          items:
            type: object
            required: [labels, value, timestamp]
            additionalProperties: false
            properties:
              labels: {$ref: '#/components/schemas/Labels'}
              value: {type: string}
              timestamp: {type: number}
    Node:
      description: Its fields depend on the type.
      type: object
      required: [type]
      properties:
        type:
          type: string
          enum:
            - aggregation
            - binaryExpr
            - call
            - durationExpr
            - matrixSelector
            - numberLiteral
            - parenExpr
            - stringLiteral
            - subquery
            - unaryExpr
            - vectorSelector
    Metadata:
      type: object
      required: [type, help, unit]
      additionalProperties: false
      properties: {type: {type: string}, help: {type: string}, unit: {type: string}}
    Targets:
      type: object
      required: [activeTargets, droppedTargets, droppedTargetCounts]
      additionalProperties: false
      properties:
        activeTargets: {type: array, items: {$ref: '#/components/schemas/ActiveTarget'}}
        droppedTargets: {type: array, items: {$ref: '#/components/schemas/DroppedTarget'}}
        droppedTargetCounts: {type: object, additionalProperties: {type: integer}, description: Empty unless dropped targets were asked for.}
    RuleGroup:
      type: object
      required: [name, file, interval, limit, rules, evaluationTime, lastEvaluation]
      additionalProperties: false
      properties:
        name: {type: string}
        file: {type: string}
        interval: {type: number}
        limit: {type: integer}
        rules: {type: array, items: {$ref: '#/components/schemas/Rule'}}
        evaluationTime: {type: number}
        lastEvaluation: {type: string, format: date-time}
    Rule:
      type: object
      required: [name, query, labels, health, evaluationTime, lastEvaluation, type]
      additionalProperties: false
      properties:
        name: {type: string}
        query: {type: string}
        labels: {$ref: '#/components/schemas/Labels'}
        health: {type: string, enum: [ok, err, unknown]}
        lastError: {type: string}
        evaluationTime: {type: number}
        lastEvaluation: {type: string, format: date-time}
        type: {type: string, enum: [alerting, recording]}
        state: {type: string, enum: [firing, pending, inactive, unknown]}
        duration: {type: number}
        keepFiringFor: {type: number}
        annotations: {$ref: '#/components/schemas/Labels'}
        alerts: {type: array, items: {$ref: '#/components/schemas/Alert'}}
    Alert:
      type: object
      required: [labels, annotations, state, activeAt, value]
      additionalProperties: false
      properties:
        labels: {$ref: '#/components/schemas/Labels'}
        annotations: {$ref: '#/components/schemas/Labels'}
        state: {type: string, enum: [firing, pending]}
        activeAt: {type: string, format: date-time}
        keepFiringSince: {type: string, format: date-time}
        value: {type: string}
    ActiveTarget:
      type: object
      required: [discoveredLabels, labels, scrapePool, scrapeUrl, globalUrl, lastError, lastScrape, lastScrapeDuration, health, scrapeInterval, scrapeTimeout, scraper]
      additionalProperties: false
      properties:
        discoveredLabels: {type: object, additionalProperties: {type: string}}
        labels: {type: object, additionalProperties: {type: string}}
        scrapePool: {type: string, description: Its job.}
        scrapeUrl: {type: string}
        globalUrl: {type: string, description: The URL as others than this node reach it.}
        lastError: {type: string}
        lastScrape: {type: string, format: date-time}
        lastScrapeDuration: {type: number, description: Seconds.}
        health: {type: string, enum: [up, down, unknown]}
        scrapeInterval: {type: string}
        scrapeTimeout: {type: string}
        scraper: {type: [integer, 'null'], description: The node that scrapes it.}
    DroppedTarget:
      type: object
      required: [discoveredLabels, scrapePool]
      additionalProperties: false
      properties:
        discoveredLabels: {type: object, additionalProperties: {type: string}}
        scrapePool: {type: string}
    TargetMetadata:
      type: object
      required: [target, type, help, unit]
      additionalProperties: false
      properties:
        target: {type: object, additionalProperties: {type: string}}
        metric: {type: string, description: Missing when one was asked for.}
        type: {type: string}
        help: {type: string}
        unit: {type: string}
    RelabelStep:
      type: object
      required: [rule, output, keep]
      additionalProperties: false
      properties:
        rule: {type: object}
        output: {type: object, additionalProperties: {type: string}}
        keep: {type: boolean}
    Alertmanagers:
      type: object
      required: [activeAlertmanagers, droppedAlertmanagers]
      additionalProperties: false
      properties:
        activeAlertmanagers:
          type: array
          items: {type: object, required: [url], additionalProperties: false, properties: {url: {type: string}}}
        droppedAlertmanagers: {$ref: '#/components/schemas/None'}
    RuntimeInfo:
      type: object
      required: [startTime, serverTime, storageRetention]
      additionalProperties: false
      properties:
        startTime: {type: string, format: date-time}
        CWD: {type: string}
        hostname: {type: string}
        serverTime: {type: string, format: date-time}
        reloadConfigSuccess: {type: boolean}
        lastConfigTime: {type: string, format: date-time}
        corruptionCount: {type: integer}
        goroutineCount: {type: integer, description: Tasks.}
        GOMAXPROCS: {type: integer, description: Threads.}
        GOMEMLIMIT: {type: integer}
        GOGC: {type: string}
        GODEBUG: {type: string}
        storageRetention: {type: string}
    Members:
      type: array
      items:
        type: object
        required: [id, grpc, http, state]
        additionalProperties: false
        properties:
          id: {type: integer}
          grpc: {type: string}
          http: {type: string}
          state: {type: string}
          fileProblems: {type: array, items: {type: string}, description: 'For admins: what the node cannot use of its configuration and rule files.'}
    Cluster:
      type: object
      required: [nodeId, clusterId, ready, members, shards, groups]
      additionalProperties: false
      properties:
        nodeId: {type: integer}
        clusterId: {}
        ready: {type: boolean}
        members: {$ref: '#/components/schemas/Members'}
        shards: {type: integer, description: Of the whole cluster. Zero while it is being founded.}
        replicationFactor: {type: integer, description: With nodes=all. The replicas that each shard should have.}
        groups: {type: array, items: {$ref: '#/components/schemas/Group'}}
        readHere: {type: array, items: {type: integer}, description: Shards that an eventual read finds on this node.}
        nodes:
          description: With nodes=all. A node that does not answer in time has no groups.
          type: array
          items:
            type: object
            required: [id, http, grpc, state, answers]
            additionalProperties: false
            properties:
              id: {type: integer}
              http: {type: string}
              grpc: {type: string}
              state: {type: string}
              answers: {type: boolean}
              ready: {type: boolean}
              diskFull: {type: boolean}
              diskFreeBytes: {type: [integer, 'null'], description: Of the disk that holds the node's data. Builds that do not tell are null here.}
              diskBytes: {type: [integer, 'null']}
              version: {type: [string, 'null']}
              startedMs: {type: [integer, 'null'], description: 'By the node''s own clock, in milliseconds since 1970.'}
              fileProblems: {type: array, items: {type: string}, description: One line if its configuration or rule files have errors. /admin/cluster/members names them.}
              certificates:
                type: array
                description: As the node has last published them, so also for one that does not answer.
                items: {type: object, properties: {setting: {type: string}, expiresMs: {type: integer}}}
              diskUse:
                type: [object, 'null']
                description: What could free space, while the disk is full.
                properties:
                  freeBytesMin: {type: integer}
                  oldSampleBytes: {type: integer, description: Raw samples from before yesterday.}
                  aggregateBytes: {type: integer}
                  copies: {type: array, items: {type: string}, description: Paths of snapshots and of damaged files.}
              damagedGroups: {type: array, items: {type: integer}}
              mismatches:
                type: array
                description: Groups whose replicas were found to differ within the last hour.
                items: {type: object, properties: {group: {type: integer}, description: {type: string}}}
              groups: {type: array, items: {$ref: '#/components/schemas/Group'}}
    Group:
      description: A Raft group of which the node has a replica. Group 0 has no shard.
      type: object
      required: [group, shard, leader, role, term]
      additionalProperties: false
      properties:
        group: {type: integer}
        shard: {oneOf: [{type: integer}, {type: 'null'}]}
        leader: {oneOf: [{type: integer}, {type: 'null'}]}
        role: {type: string}
        term: {type: integer}
        lastIndex: {type: integer}
        committedIndex: {type: integer}
        appliedIndex: {type: integer}
        durableIndex: {type: integer}
        purgedIndex: {type: integer}
        voters: {type: array, items: {type: integer}}
        learners: {type: array, items: {type: integer}}
    Counts:
      type: array
      items:
        type: object
        required: [name, value]
        additionalProperties: false
        properties: {name: {type: string}, value: {type: integer}}
    Tsdb:
      type: object
      required: [headStats, seriesCountByMetricName, labelValueCountByLabelName, memoryInBytesByLabelName, seriesCountByLabelValuePair]
      additionalProperties: false
      properties:
        headStats:
          type: object
          required: [numSeries, numLabelPairs, chunkCount, minTime, maxTime]
          additionalProperties: {type: integer}
        seriesCountByMetricName: {$ref: '#/components/schemas/Counts'}
        labelValueCountByLabelName: {$ref: '#/components/schemas/Counts'}
        memoryInBytesByLabelName: {$ref: '#/components/schemas/Counts'}
        seriesCountByLabelValuePair: {$ref: '#/components/schemas/Counts'}
        seriesCountByFocusLabelValue: {$ref: '#/components/schemas/Counts'}
    Block:
      description: A sealed run in the words of Prometheus' blocks.
      type: object
      required: [ulid, minTime, maxTime, stats, compaction, version]
      additionalProperties: false
      properties:
        ulid: {type: string}
        minTime: {type: integer}
        maxTime: {type: integer}
        stats: {type: object, additionalProperties: {type: integer}}
        compaction:
          type: object
          required: [level, sources]
          additionalProperties: false
          properties: {level: {type: integer}, sources: {$ref: '#/components/schemas/Texts'}}
        version: {type: integer}
    WalReplay:
      type: object
      required: [min, max, current]
      additionalProperties: {type: integer}
    Family:
      type: object
      required: [name, help, type, metric]
      additionalProperties: false
      properties:
        name: {type: string}
        help: {type: string}
        type: {type: string, enum: [COUNTER, GAUGE, HISTOGRAM]}
        metric: {type: array, items: {type: object}}
    Refusal:
      type: object
      required: [protocol, sender, cause, samples, requests, firstSeen, lastSeen, ongoing, example, advice]
      additionalProperties: false
      properties:
        protocol: {type: string}
        sender: {type: string, description: 'A target, a rule, or account, address and user agent.'}
        cause: {type: string}
        samples: {type: integer}
        requests: {type: integer, description: Requests or scrapes that were refused whole; their samples are not counted.}
        firstSeen: {type: string}
        lastSeen: {type: string}
        ongoing: {type: boolean, description: Whether the last refusal is at most five minutes ago.}
        example: {type: string}
        advice: {type: string}
    ActiveQuery:
      description: Times in milliseconds.
      type: object
      required: [duration, id, remote_addr, query, start, end, step]
      additionalProperties: false
      properties:
        duration: {type: string}
        id: {type: string}
        remote_addr: {type: string}
        query: {type: string}
        start: {type: integer}
        end: {type: integer}
        step: {type: integer}
    HeavyQueries:
      type: array
      items:
        type: object
        required: [query, timeRangeSeconds, count]
        additionalProperties: false
        properties:
          query: {type: string}
          timeRangeSeconds: {type: integer}
          count: {type: integer}
          avgDurationSeconds: {type: number}
          sumDurationSeconds: {type: number}
    TopQueries:
      type: object
      required: [topN, maxLifetime, topByCount, topByAvgDuration, topBySumDuration]
      additionalProperties: false
      properties:
        topN: {type: integer}
        maxLifetime: {type: string}
        search.queryStats.lastQueriesCount: {type: integer}
        topByCount: {$ref: '#/components/schemas/HeavyQueries'}
        topByAvgDuration: {$ref: '#/components/schemas/HeavyQueries'}
        topBySumDuration: {$ref: '#/components/schemas/HeavyQueries'}
    NameUse:
      description: Times in Unix seconds.
      type: object
      required: [statsCollectedSince, statsCollectedRecordsTotal, records]
      additionalProperties: false
      properties:
        statsCollectedSince: {type: integer}
        statsCollectedRecordsTotal: {type: integer}
        records:
          type: array
          items:
            type: object
            required: [metricName, queryRequestsCount, lastRequestTimestamp]
            additionalProperties: {type: [integer, string]}
    Notification:
      type: object
      required: [text, date, active]
      additionalProperties: false
      properties:
        text: {type: string}
        date: {type: string, format: date-time}
        active: {type: boolean}
