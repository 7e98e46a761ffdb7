#!/usr/bin/env python3
"""Posts many alerts to Tern and to Alertmanager, renews them, lists them and resolves them, and prints how long each took.

alerts.py TERN ALERTMANAGER [--alerts 20000] [--pairs 5] [--group-by alertname]

One client sends batches of 256 on one connection, as Prometheus does. Each run starts a new server, and the two take turns to go first.
A phase ends when the server has answered every batch and its groups show the result, because Alertmanager groups alerts after it has
answered. Tern has synced each batch to disk before it answers; Alertmanager keeps alerts in memory only.
Exits with 1 if Tern's median is the longer one in any phase.
"""

import argparse
import contextlib
import datetime
import http.client
import json
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import time

BATCH = 256
PHASES = ['post', 'renew', 'list', 'resolve']
CONFIGURATION = """
route: {receiver: team, group_by: [%s], group_wait: 10m}
receivers: [{name: team, webhook_configs: [{url: "http://127.0.0.1:1/"}]}]
"""


def free_address():
    with socket.socket() as listener:
        listener.bind(('127.0.0.1', 0))
        return f'127.0.0.1:{listener.getsockname()[1]}'


def ask(connection, path, body=None):
    connection.request('POST' if body else 'GET', path, body, {'content-type': 'application/json'})
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise OSError(f'{path}: {response.status} {text[:200]}')
    return text


def until(what, holds):
    end = time.monotonic() + 120
    while not holds():
        if time.monotonic() > end:
            sys.exit(f'waited two minutes for {what}')
        time.sleep(0.005)


@contextlib.contextmanager
def server(name, options):
    """Starts `tern` or `alertmanager`, and gives a connection to it."""
    with tempfile.TemporaryDirectory(prefix='tern-alerts-') as folder:
        configuration, address = pathlib.Path(folder, 'alertmanager.yml'), free_address()
        configuration.write_text(CONFIGURATION % options.group_by)
        command = {
            'tern': [options.tern, 'server', f'--data-dir={folder}/data', f'--http={address}', f'--grpc={free_address()}',
                     f'--alertmanager-config-file={configuration}'],
            'alertmanager': [options.alertmanager, f'--storage.path={folder}/data', f'--web.listen-address={address}',
                             '--cluster.listen-address=', f'--config.file={configuration}'],
        }[name]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        connection = http.client.HTTPConnection(address, timeout=60)

        def is_ready():
            try:
                return b'team' in ask(connection, '/api/v2/receivers')
            except OSError:
                connection.close()

        try:
            until(f'{name} to start', is_ready)
            yield connection
        finally:
            process.kill()
            process.wait()


def bodies(count, starts, ends):
    def alert(pod):
        labels = {'alertname': 'PodCrash', 'pod': f'pod-{pod}', 'namespace': f'ns{pod % 50}'}
        return {'labels': labels, 'annotations': {'summary': f'{pod} is crashing'}, 'startsAt': starts.isoformat(), 'endsAt': ends.isoformat()}

    return [json.dumps([alert(pod) for pod in range(first, min(first + BATCH, count))]).encode() for first in range(0, count, BATCH)]


def run(name, options):
    """Returns the seconds of each phase."""
    now, minute, seconds = datetime.datetime.now(datetime.timezone.utc), datetime.timedelta(minutes=1), {}
    last = f'/api/v2/alerts/groups?filter=pod%3D%22pod-{options.alerts - 1}%22'
    with server(name, options) as connection:
        def send(phase, ends, expected):
            batches, start = bodies(options.alerts, now - minute, ends), time.monotonic()
            for batch in batches:
                ask(connection, '/api/v2/alerts', batch)
            until(f'the groups of {name}', lambda: (b'PodCrash' in ask(connection, last)) == (expected > 0))
            seconds[phase], start = time.monotonic() - start, time.monotonic()
            listed = ask(connection, '/api/v2/alerts')
            seconds.setdefault('list', time.monotonic() - start)
            if len(json.loads(listed)) != expected:
                sys.exit(f'{name} lists {len(json.loads(listed))} alerts after "{phase}", not {expected}')

        send('post', now + 15 * minute, options.alerts)
        send('renew', now + 16 * minute, options.alerts)
        send('resolve', now, 0)
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument('tern')
    parser.add_argument('alertmanager')
    parser.add_argument('--alerts', type=int, default=20_000)
    parser.add_argument('--pairs', type=int, default=5)
    parser.add_argument('--group-by', default='alertname', help='alertname: one group; namespace: 50; pod: one for each alert')
    options, runs = parser.parse_args(), {'tern': [], 'alertmanager': []}
    for pair in range(options.pairs):
        for name in sorted(runs, reverse=pair % 2 == 1):
            runs[name].append(run(name, options))
    print(f'| {options.alerts} alerts by {options.group_by} | Tern, s | Alertmanager, s | Tern / Alertmanager in each pair |\n|---|---|---|---|')
    is_slower = False
    for phase in PHASES:
        ours, theirs = ([seconds[phase] for seconds in runs[name]] for name in ['tern', 'alertmanager'])
        ratios = ' '.join(f'{one / other:.2f}' for one, other in zip(ours, theirs))
        print(f'| {phase} | {statistics.median(ours):.2f} | {statistics.median(theirs):.2f} | {ratios} |')
        is_slower |= statistics.median(ours) >= statistics.median(theirs)
    sys.exit(is_slower)


if __name__ == '__main__':
    main()
