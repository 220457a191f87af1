/** Tests the router report, its JSON encoding and the metrics derived from it. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseMac } from '../../../../lib/core/mac.ts';
import { type PeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import { fixByCommand } from '../../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../../lib/core/problems.ts';
import type { LinkStatus } from '../../../../lib/core/protocol-status.ts';
import { stringifyReportJson } from '../../../../lib/core/report-json.ts';
import type { ConnectionStatus } from '../../../../mesh/status/mesh-status-types.ts';
import { findDataPlaneProblems } from '../../../../router/data-plane/health-warnings.ts';
import { buildReport } from '../../../../router/report/build-report.ts';
import { renderStatus, statusViewRenderers } from '../../../../router/report/status-views.ts';
import { findSources } from '../../../../scripts/reference/sources.ts';
import { newHealth } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';
import { type ServedReport, serve } from '../../../support/served-report.ts';
import { loadVectors, projectRoot } from '../../../support/vectors.ts';
import {
  connection,
  dataPlane,
  HOST1_PEER,
  HOST2_PEER,
  mesh,
  renderSampleMetrics,
  sampleReportInput,
} from './report-rig.ts';

const line = (changed: Partial<ConnectionStatus>, encryption = true): string | undefined => {
  const status = mesh({ connections: [connection(changed)], encryption });
  return (
    statusViewRenderers.get('connections')?.(buildReport(sampleReportInput({ mesh: status }))) ??
    undefined
  );
};

test('the status output has a line format for every connection state', () => {
  const dead = {
    peer: null,
    overlay: null,
    overlayReason: null,
    transportError: null,
    attributes: {},
  };
  const error = { code: 'refused', text: 'connection refused' };
  const at = Date.UTC(2026, 10, 22, 20, 31, 6);
  assert.equal(
    line({}),
    '-> 198.51.100.12:6783    established encrypted   sleeve 82:00:00:00:00:02(host2) ' +
      'encrypted=true mtu=1414\n',
  );
  assert.equal(
    line({ attributes: { mtu: 1438 }, outbound: false }),
    '<- 198.51.100.12:6783    established unencrypted sleeve 82:00:00:00:00:02(host2) mtu=1438\n',
  );
  assert.match(line({ attributes: {} }, false) ?? '', /established sleeve 82:.*\(host2\) \n$/);
  assert.match(
    line({ state: 'pending', attributes: {} }) ?? '',
    / pending {5}encrypted {3}sleeve /,
  );
  assert.match(line({ state: 'pending', overlay: null, attributes: {} }) ?? '', / none {3}82:/);
  // A relay line follows each of these lines, because the peer is still reachable indirectly.
  assert.match(line({ ...dead, state: 'connecting' }) ?? '', / connecting {3}\n/);
  assert.match(
    line({ ...dead, state: 'retrying', lastError: error }) ?? '',
    / retrying {4}connection refused \n/,
  );
  assert.match(
    line({ ...dead, state: 'failed', lastError: error, retryAt: at }) ?? '',
    /connection refused, retry: 2026-11-22 20:31:06.000 \+0000 UTC \n/,
  );
});

test('warns about a duplicate MAC address and names both hosts', () => {
  const contestedMacs = [
    { mac: parseMac('02:00:00:00:00:07'), peers: [HOST1_PEER, HOST2_PEER] as const },
  ];
  const tracker = newHealth();
  tracker.watch(() => findDataPlaneProblems({ contestedMacs, offloads: [] }, mesh()));
  assert.match(
    problemLines(tracker).join(),
    /^duplicate MAC address 02:00:00:00:00:07 on 82:\S+ and 82:\S+\(host2\): either two /,
  );
});

test('the connection status lists direct connections first, then relayed peers with their relays', () => {
  const far = Array.from({ length: 25 }, (_, i) => (HOST1_PEER + 100 + i) as PeerName);
  const unicast = [
    { dest: HOST2_PEER, via: HOST2_PEER },
    ...far.map((dest) => ({ dest, via: HOST2_PEER })),
  ];
  const status = mesh({ routes: { unicast, broadcast: [] } });
  const page =
    statusViewRenderers.get('connections')?.(buildReport(sampleReportInput({ mesh: status }))) ??
    '';
  const rows = page.trimEnd().split('\n');
  assert.match(rows[1] ?? '', /^ {3}82:00:00:00:00:65\(\) +relayed by 82:00:00:00:00:02\(host2\)$/);
  assert.equal(rows.at(-1), '   and 5 more relayed peers');
  assert.equal(rows.length, 22);
});

test('RTT and packet loss appear in weave report, weave status and the metrics', async () => {
  const link = {
    peer: HOST2_PEER,
    roundTripMs: 0.3141,
    probes: 150,
    lost: 3,
    totalProbes: 1000,
    totalLost: 4,
    answersByDatagram: true,
  };
  const measured = (change: Partial<LinkStatus>) => ({
    dataPlane: { ...dataPlane, links: [{ ...link, ...change }] },
  });
  const report = buildReport(sampleReportInput(measured({})));
  const page = statusViewRenderers.get('connections');
  assert.match(page?.(report) ?? '', / encrypted=true mtu=1414 rtt=0.314ms loss=2%\n$/);
  const silent = buildReport(sampleReportInput(measured({ roundTripMs: null, lost: 150 })));
  assert.match(page?.(silent) ?? '', / rtt=unknown loss=100%\n$/);
  assert.equal(silent.connections[0]?.roundTrip?.roundTripMs, null);
  const legacy = buildReport(sampleReportInput(measured({ answersByDatagram: false })));
  assert.match(page?.(legacy) ?? '', / probe-loss=2%\n$/);
  const text = await renderSampleMetrics(measured({}));
  for (const series of [
    'weave_peer_round_trip_seconds{peer="82:00:00:00:00:02"} 0.000314',
    'weave_peer_probes_total{peer="82:00:00:00:00:02",result="answered"} 996',
    'weave_peer_probes_total{peer="82:00:00:00:00:02",result="lost"} 4',
  ]) {
    assert.ok(text.includes(`\n${series}\n`), series);
  }
});

test('the JSON report has the same keys as in Weave Net 2, in the same order', () => {
  const vectors = loadVectors<{ cases: { report: string }[] }>('status-pages.json');
  const original = JSON.parse(vectors.cases[4]?.report ?? '') as ServedReport;
  const ours = JSON.parse(
    stringifyReportJson(serve(buildReport(sampleReportInput()))),
  ) as ServedReport;
  const keys = (value: unknown): string[] => Object.keys(value as object);
  const known = keys(original).filter((key) => key !== 'IPAM' && key !== 'DNS');
  assert.deepEqual(keys(ours), [...known, 'WeaveNet']);
  assert.deepEqual(keys(ours.Router), keys(original.Router));
  for (const list of [
    'Peers',
    'Connections',
    'MACs',
    'UnicastRoutes',
    'BroadcastRoutes',
  ] as const) {
    assert.deepEqual(keys(ours.Router[list]?.[0]), keys(original.Router[list]?.[0]), list);
  }
});

test('the JSON report keeps 64-bit integers exact and encodes empty lists as null, except for TrustedSubnets', () => {
  const text = stringifyReportJson(
    serve(buildReport(sampleReportInput({ mesh: mesh({ targets: [] }) }))),
    4,
  );
  assert.ok(text.includes('"UID": 18446744073709551615'));
  assert.ok(text.includes('\n        "Targets": null,\n'));
  assert.ok(text.includes('\n        "TrustedSubnets": [],\n'));
  assert.ok(text.includes('"LastSeen": "2026-11-22T20:31:04.466Z"'));
  assert.ok(text.includes('"Via": "00:00:00:00:00:00"'));
  assert.ok(!text.includes('"IPAM"'));
  assert.equal(
    stringifyReportJson({ a: '<&>', b: undefined, c: [] }),
    '{"a":"\\u003c\\u0026\\u003e","c":null}',
  );
});

test('the report matches output captured from Weave Net 2 byte for byte', () => {
  const { cases } = loadVectors<{ cases: { title: string; report: string }[] }>(
    'status-pages.json',
  );
  for (const { title, report } of cases) {
    const exact = report.replaceAll(/: (\d{16,})(?=,?\n)/g, ': "u64 $1"');
    const parsed: unknown = JSON.parse(exact, (_key, value: unknown) => {
      const big = typeof value === 'string' ? /^u64 (\d+)$/.exec(value)?.[1] : undefined;
      return big === undefined ? value : BigInt(big);
    });
    const subnets = (parsed as ServedReport).Router.TrustedSubnets ?? [];
    const expected =
      subnets.length > 0
        ? report
        : report.replace('"TrustedSubnets": []', '"TrustedSubnets": null');
    assert.equal(stringifyReportJson(parsed, 4), expected, title);
  }
});

test('the router metrics count failures by operation, and not by object', async () => {
  const subjects = ['workloads/reattach/a', 'workloads/reattach/b', 'workloads/gateway/a'];
  const problems = subjects.map((subject) => OPERATION_FAILED.create(subject, subject));
  assert.deepEqual((await renderSampleMetrics({ problems })).match(/^weave_problems.*/gm), [
    'weave_problems{code="operation-failed",severity="warning",operation="workloads/reattach"} 2',
    'weave_problems{code="operation-failed",severity="warning",operation="workloads/gateway"} 1',
  ]);
});

test('every operation that can fail has its own bounded label', () => {
  const call = /OPERATION_FAILED\.create\(\s*['`]([^'`]*)/g;
  const operations = findSources(projectRoot, /OPERATION_FAILED/).flatMap(({ text }) =>
    [...text.matchAll(call)].map(([, subject = '']) => subject.split('/', 2).join('/')),
  );
  assert.equal(new Set(operations).size, operations.length);
  // These areas insert the name of a check or a file, which is a constant in the source.
  const variable = operations.flatMap((operation) => /^(.*)\$/.exec(operation)?.[1] ?? []);
  assert.deepEqual(variable.sort(), ['pods/', 'router/', 'storage/']);
});

test('the router metrics include all those that Weave Net 2 exported', async () => {
  const failed = connection({ state: 'failed', overlay: null, attributes: {}, peer: null });
  const text = await renderSampleMetrics({ mesh: mesh({ connections: [connection({}), failed] }) });
  for (const expected of [
    'weave_connections{encryption="yes",state="established",type="sleeve"} 1',
    'weave_connections{encryption="",state="established",type="sleeve"} 0',
    'weave_connections{encryption="",state="failed",type="unknown"} 1',
    'weave_connections{encryption="yes",state="failed",type="unknown"} 0',
    'weave_connection_terminations_total 3',
    'weave_frames_total{peer="82:00:00:00:00:02",direction="sent"} 10',
    'weave_bytes_total{peer="82:00:00:00:00:02",direction="received"} 2000',
    'weave_datagrams_total{peer="82:00:00:00:00:02",direction="sent"} 5',
    'weave_drops_total{reason="no-route"} 4',
    'weave_datagrams_encrypted_total 13',
    'weave_datagrams_decrypted_total 14',
    'weave_rekeys_total 15',
    'weave_handshakes_total{result="accepted"} 2',
    'weave_mesh_events_total{event="gossip-sent"} 7',
    'weave_api_rejections_total{reason="foreign-origin"} 1',
  ]) {
    assert.ok(text.split('\n').includes(expected), `${expected}\nis not in\n${text}`);
  }
  // Alerts fire when these metrics are 0, so they must be absent while their features are
  // disabled. The DNS query counter is always present, because the dashboard uses it.
  assert.ok(!/weave_(flows|ips|max_ips|ipam|dns(?!_queries_total))/.test(text));
});

test('the router builds its status report even if the data plane does not respond', async () => {
  const report = buildReport(sampleReportInput({ dataPlane: null }));
  assert.equal(report.dataPlane, null);
  assert.deepEqual(report.macs, []);
  assert.ok((await renderSampleMetrics({ dataPlane: null })).includes('weave_connections{'));
  const unknown: PeerName = parsePeerName('::9');
  const stray = {
    ...dataPlane,
    macs: [{ mac: parseMac('96:5b:87:6b:08:a4'), peer: unknown, ageMs: 0 }],
  };
  assert.equal(buildReport(sampleReportInput({ dataPlane: stray })).macs[0]?.nickname, '');
});

test('control characters in peer nicknames are escaped in weave status and weave report', () => {
  const evil = 'h\x1b[2J\x9b1m\n82:00:00:00:00:09(admin)\u202e';
  const status = mesh({
    nickname: evil,
    peers: [
      {
        name: HOST2_PEER,
        nickname: evil,
        uid: 1n,
        version: 1n,
        shortId: null,
        connections: [
          { peer: HOST1_PEER, nickname: evil, address: evil, outbound: true, established: false },
        ],
      },
    ],
    connections: [
      connection({ peer: { name: HOST2_PEER, nickname: evil } }),
      connection({ state: 'failed', lastError: { code: 'c', text: evil }, overlayReason: evil }),
    ],
    targets: [evil],
  });
  const report = buildReport(
    sampleReportInput({
      mesh: status,
      problems: [OPERATION_FAILED.create(evil, evil, fixByCommand(evil))],
    }),
  );
  const pages = [...statusViewRenderers.values()].map((render) => render(report) ?? '');
  const texts = [renderStatus(report), ...pages, stringifyReportJson(serve(report), 4)].join('');
  assert.ok(texts.includes('\\u001b[2J'));
  // The only remaining control characters are the output's own newlines.
  assert.doesNotMatch(texts.replaceAll('\n', ''), /[\p{Cc}\u202e]/u);
  assert.equal(
    (pages[2] as string).split('\n').length,
    3,
    'a peer, its connection and a trailing newline',
  );
});

test('the process metrics cover the time before the first scrape', async () => {
  const { user, system } = process.cpuUsage();
  const text = await renderSampleMetrics();
  const read = (name: string) => Number(new RegExp(`^${name} (.+)$`, 'm').exec(text)?.[1]);
  assert.ok(read('process_cpu_user_seconds_total') >= user / 1e6);
  assert.ok(read('process_cpu_seconds_total') >= (user + system) / 1e6);
  for (const name of ['resident_memory_bytes', 'virtual_memory_bytes', 'open_fds', 'max_fds'])
    assert.ok(read(`process_${name}`) > 0, name);
  assert.ok(Math.abs(Date.now() / 1e3 - process.uptime() - read('process_start_time_seconds')) < 2);
  assert.match(text, /^weave_event_loop_delay_seconds\{statistic="p99"\} \d/m);
  assert.match(text, /^nodejs_heap_size_used_bytes \d/m);
  assert.doesNotMatch(text, /^# TYPE \w+_total gauge$|nodejs_eventloop/m);
});

test('the advice for a relayed peer names the configured port, unless none can be forwarded', () => {
  const faults = ['ports-here', 'ports-there', 'ports-both', 'silent', 'carrier-both'] as const;
  const holePunchFailures = faults.map((fault) => ({ peer: HOST2_PEER, fault }));
  const report = buildReport(sampleReportInput({ port: 443, mesh: mesh({ holePunchFailures }) }));
  const ports = report.relayedPeers?.map(({ reason }) => /port (\d+)/.exec(reason)?.[1]);
  assert.deepEqual(ports, ['443', '443', '443', '443', undefined]);
});
