/** Tests how IPAM and DNS appear in the status report, warnings and metrics. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DnsCounters } from '../../../dns/dns-counters.ts';
import type { IpamStatus } from '../../../ipam/allocator-types.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import type { RouterStatusReport } from '../../../lib/api/status-report.ts';
import { parseIpv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { parsePeerName } from '../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { buildReport } from '../../../router/report/build-report.ts';
import {
  type IpamReportInput,
  registerIpamMetrics,
} from '../../../workloads/addresses/ipam-report.ts';
import { type DnsReportInput, registerDnsMetrics } from '../../../workloads/names/dns-report.ts';
import { type DnsProblemInput, explainDnsProblems } from '../../../workloads/names/problems.ts';
import { buildWorkloadsReport } from '../../../workloads/workloads-report.ts';
import { testContext } from '../../support/context.ts';
import { scrapeReport } from '../../support/metrics.ts';
import type { DnsStatusReport, ServedReport } from '../../support/served-report.ts';
import { listOwners, serve } from '../../support/served-report.ts';
import { loadVectors } from '../../support/vectors.ts';
import { HOST1_PEER, sampleReportInput } from '../router/report/report-rig.ts';

interface WorkloadsStatus {
  readonly ipam: IpamReportInput | null;
  readonly dns: DnsReportInput | null;
}

function reportOf({ ipam = null, dns = null }: Partial<WorkloadsStatus>): ServedReport {
  const context = testContext({
    ipam: ipam && { report: () => ipam },
    names: dns && { report: () => dns },
    containers: { list: () => [] },
    host: { exposures: () => [], portSecurity: { bridge: { externalPorts: [] } } },
  });
  return serve(
    buildReport(sampleReportInput({ sections: [buildWorkloadsReport(context, null, null)] })),
  );
}

const metrics = (
  changed: Partial<WorkloadsStatus>,
  parts: Partial<RouterStatusReport> = {},
): Promise<string> =>
  scrapeReport(
    { ...fromServedReport(reportOf(changed)), ...parts },
    registerIpamMetrics,
    registerDnsMetrics,
  );

/** Reconstructs the name service state that would produce the given report. */
function dnsInput(dns: DnsStatusReport): DnsReportInput {
  const counters = new DnsCounters();
  counters.countAnswer('A', 'NOERROR');
  counters.countAnswer('A', 'NOERROR');
  counters.countDrop('flood');
  return {
    domain: dns.Domain,
    ttlSeconds: dns.TTL,
    address: dns.Address,
    listEntries: () =>
      (dns.Entries ?? []).map((entry) => ({
        hostname: entry.Hostname,
        origin: parsePeerName(entry.Origin),
        containerId: entry.ContainerID,
        type: 'A',
        data: entry.Address,
        version: entry.Version,
        tombstone: entry.Tombstone,
      })),
    liveEntries: (dns.Entries ?? []).filter((entry) => entry.Tombstone === 0).length,
    tombstones: 1,
    counters: { 'names-corrected': 2 },
    server: {
      upstreams: dns.Upstream ?? [],
      addresses: ['192.0.2.1'],
      failures: [],
      loops: [],
      silent: [],
      emptyResolvConf: null,
      counts: counters.snapshot(),
    },
  };
}

test('IPAM and DNS metrics are omitted while those services are disabled, except for the query counter', async () => {
  const { cases } = loadVectors<{ cases: { title: string; report: string }[] }>(
    'status-pages.json',
  );
  const killed = cases.find(({ title }) => title.includes('killed'));
  const served: ServedReport = JSON.parse(killed?.report ?? '');
  const { IPAM, DNS } = served;
  assert.ok(IPAM !== undefined && DNS !== undefined);
  assert.deepEqual((await metrics({})).match(/^weave.*/gm), [
    'weave_dns_queries_total{type="A",rcode="NOERROR"} 0',
  ]);
  const text = await metrics(
    { dns: dnsInput(DNS) },
    {
      ipam:
        fromServedReport({ ...served, WeaveNet: { ipam: { owners: listOwners(served) } } }).ipam ??
        null,
    },
  );
  for (const expected of [
    'weave_ips{state="local-used"} 2',
    'weave_max_ips 1048576',
    'weave_ipam_unreachable_count 2',
    'weave_ipam_unreachable_percentage 50',
    'weave_ipam_pending_allocates 0',
    'weave_ipam_pending_claims 0',
    'weave_dns_entries 2',
    'weave_dns_tombstones 1',
    'weave_dns_queries_total{type="A",rcode="NOERROR"} 2',
    'weave_dns_drops_total{reason="flood"} 1',
    'weave_dns_upstream_failures_total{reason="timeout"} 0',
    'weave_dns_events_total{event="names-corrected"} 2',
  ]) {
    assert.ok(text.split('\n').includes(expected), `${expected}\nis not in\n${text}`);
  }
});

const ipamStatus: IpamStatus = {
  summary: 'waiting for IP(s) to become available',
  universe: parseIpv4Cidr('10.32.0.0/24'),
  universeAddresses: 256,
  defaultSubnet: parseIpv4Cidr('10.32.0.0/25'),
  activeAddresses: 3,
  vote: null,
  entries: [
    {
      token: parseIpv4('10.32.0.0'),
      size: 128,
      peer: HOST1_PEER,
      nickname: 'host\u00071',
      known: true,
      free: 0,
      version: 4,
    },
  ],
  owners: [
    {
      peer: HOST1_PEER,
      nickname: 'host1',
      addresses: 128,
      free: 125,
      reachable: false,
      isAbsenceExpected: false,
      unreachableMs: 90_400,
    },
  ],
  pendingClaims: [{ ident: 'c3', cidr: parseIpv4Cidr('10.32.0.9/24') }],
  pendingAllocates: [{ ident: 'c1', subnet: parseIpv4Cidr('10.32.0.0/25') }],
  conflicts: [
    {
      start: parseIpv4('10.32.0.128'),
      theirs: HOST1_PEER,
      sinceMs: 5_000,
      reason: 'two peers own it',
    },
  ],
  stranded: [{ ident: 'c4', cidr: parseIpv4Cidr('10.32.0.200/24'), owner: HOST1_PEER }],
  unmanaged: [],
  duplicates: [
    { cidr: parseIpv4Cidr('10.32.0.200/24'), ident: 'c4', peer: HOST1_PEER, peerIdent: 'd4' },
  ],
  moved: [],
  conflict: null,
  pauseReason: 'isolated',
};

test('allocator status appears in the report and the metrics', async () => {
  const store = { saves: 7, failures: 2, error: 'disk full' };
  const ipam = {
    status: ipamStatus,
    store,
    renumbered: [],
    ipv6Range: 'fd00::/96',
    counters: { grants: 5 },
  };
  const { IPAM, WeaveNet } = reportOf({ ipam });
  assert.deepEqual(IPAM, {
    Paxos: null,
    Range: '10.32.0.0/24',
    RangeNumIPs: 256,
    ActiveIPs: 3,
    DefaultSubnet: '10.32.0.0/25',
    Entries: [
      {
        Token: '10.32.0.0',
        Size: 128,
        Peer: '82:00:00:00:00:01',
        Nickname: 'host\\u00071',
        IsKnownPeer: true,
        Version: 4,
      },
    ],
    PendingClaims: [{ Ident: 'c3', CIDR: { Addr: '10.32.0.9', PrefixLen: 24 } }],
    PendingAllocates: ['c1 10.32.0.0/25'],
  });
  assert.equal(WeaveNet?.ipam?.owners[0]?.unreachableMs, 90_400);
  const lines = (await metrics({ ipam })).split('\n');
  for (const expected of [
    'weave_ipam_pending_claims 1',
    'weave_ipam_conflicts 1',
    'weave_ipam_stranded 1',
    'weave_ipam_duplicates 1',
    'weave_ipam_held{reason="isolated"} 1',
    'weave_ipam_held{reason="cloned"} 0',
    'weave_ipam_ring_entries 1',
    'weave_ipam_events_total{event="grants"} 5',
    'weave_ipam_saves_total{result="ok"} 7',
    'weave_ipam_saves_total{result="failed"} 2',
  ]) {
    assert.ok(lines.includes(expected), expected);
  }
});

test('unresponsive resolvers, clock skew and mismatched DNS domains raise warnings', () => {
  const dns = dnsInput({ Domain: 'weave.local.', Upstream: [], Address: '', TTL: 1, Entries: [] });
  const warningsOf = (names: Partial<DnsProblemInput>): readonly string[] =>
    explainDnsProblems({
      ...dns,
      entries: dns.listEntries(),
      hiddenNames: [],
      throttledClients: [],
      clockSkewS: null,
      ...names,
    }).map(formatProblem);
  assert.deepEqual(warningsOf(dns), []);
  const origin = parsePeerName('7a:00:00:00:00:02');
  const entry = { origin, containerId: 'c', type: 'A', data: '10.0.0.1', version: 0 } as const;
  const entries = ['a.Weave.Local.', 'b.corp.'].map((hostname, tombstone) => ({
    ...entry,
    hostname,
    tombstone,
  }));
  assert.deepEqual(warningsOf({ ...dns, entries }), [], 'removed names cause no warning');
  const others = entries.map((entry) => ({ ...entry, tombstone: 0 }));
  const server = { ...dns.server, silent: ['192.0.2.53'], emptyResolvConf: '/etc/resolv.conf' };
  const [file, resolver, skew, domain, ...rest] = warningsOf({
    ...dns,
    entries: others,
    server,
    clockSkewS: 1800,
  });
  assert.match(file ?? '', /^\/etc\/resolv\.conf lists no usable upstream resolver/);
  assert.match(resolver ?? '', /^the upstream DNS resolver 192\.0\.2\.53 is not responding/);
  assert.match(skew ?? '', /^this host's clock is 30 minutes behind a peer's/);
  assert.match(domain ?? '', /^host 7a:00:00:00:00:02 uses a --dns-domain other than.* b\.corp\./);
  assert.deepEqual(rest, []);
});
