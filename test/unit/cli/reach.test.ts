/**
 * Tests `weave ping` and `weave trace` in a mesh where host2 relays traffic to host3:
 *
 *   host1 (local) ── host2 ── host3
 *
 * @suite ci
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PolicyExplanationReply } from '../../../lib/api/network-policy-endpoints.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import { preserveEmptyJsonArrays } from '../../../lib/core/report-json.ts';
import { assessHostHealth } from '../../../lib/health/host-health.ts';
import { assembleProblems } from '../../../lib/health/problem-list.ts';
import { syntheticReport } from '../../support/browser/synthetic-network.ts';
import { fake } from '../../support/context.ts';
import { FakeNames } from '../../support/fakes/names.ts';
import { emptyReport } from '../../support/fakes/reporter.ts';
import { composeContainer, dnsEntry, withWorkloads } from '../../support/fakes/workload-report.ts';
import type { PeerConnectionReport, ServedReport } from '../../support/served-report.ts';
import { type CliFixture, fixture } from './fixture.ts';

const NAMES = ['82:00:00:00:00:01', '82:00:00:00:00:02', '82:00:00:00:00:03'] as const;
const [H1, H2, H3] = NAMES;

const to = (index: number, Established = true): PeerConnectionReport => ({
  Name: NAMES[index - 1] as string,
  NickName: `host${index}`,
  Address: 'a:1',
  Outbound: true,
  Established,
});

function meshReport(): ServedReport {
  const base = emptyReport();
  const peer = (index: number, ...Connections: PeerConnectionReport[]) => ({
    Name: NAMES[index - 1] as string,
    NickName: `host${index}`,
    UID: 1,
    ShortID: index,
    Version: 1,
    Connections,
  });
  const address = '192.0.2.2:6783';
  const round = { roundTripMs: 0.3, lost: 0, probes: 9, totalProbes: 9, totalLost: 0 };
  const own = {
    address,
    overlay: 'sleeve',
    overlayReason: null,
    fastdpError: null,
    errorCode: null,
    protocolVersion: 3,
    peer: H2,
    roundTrip: { ...round, answersByDatagram: true },
  };
  const entry = { Origin: H3, ContainerID: 'x', Version: 1, Tombstone: 0 };
  return {
    ...base,
    Router: {
      ...base.Router,
      Peers: [peer(1, to(2)), peer(2, to(1), to(3)), peer(3, to(2), to(1, false))],
      UnicastRoutes: [
        { Dest: H2, Via: H2 },
        { Dest: H3, Via: H2 },
      ],
      Connections: [
        {
          Address: address,
          Outbound: true,
          State: 'established',
          Info: '',
          Attrs: { name: 'sleeve', encrypted: true, mtu: 1412 },
        },
      ],
    },
    DNS: {
      Domain: 'weave.local.',
      Upstream: [],
      Address: '',
      TTL: 1,
      Entries: [{ ...entry, Hostname: 'web.weave.local.', Address: '10.32.0.9' }],
    },
    WeaveNet: fake<NonNullable<ServedReport['WeaveNet']>>({
      connections: [own],
      members: { hosts: NAMES.map((peer) => ({ peer })), legacyPeers: [] },
    }),
  };
}

const answer = (milliseconds: number, peer: string) => ({ milliseconds, mac: null, peer });

async function mesh(t: Parameters<typeof fixture>[0], running = true): Promise<CliFixture> {
  const made = await fixture(t, running);
  made.control.reporter.base = meshReport();
  made.control.attachments.attached = [
    { target: 'blue', container: null, mac: '02:00:00:00:00:01', cidrs: ['10.32.0.1/12'] },
  ];
  made.control.peers.pings.set('10.32.0.1', answer(0.1, H1));
  return made;
}

test('weave ping shows the path, each reply and the packet loss', async (t) => {
  const { control, weave } = await mesh(t);
  control.peers.pings.set(`${H2} 64`, answer(0.31, H2));
  for (const name of ['host2', H2, '192.0.2.2']) {
    const { code, stdout } = await weave(['ping', '--count=2', name]);
    assert.equal(code, 0);
    assert.equal(
      stdout,
      'host2: encrypted, sleeve (forwarded by the router), MTU 1412, 0.3 ms, 0 % loss\n' +
        '0.31 ms\n0.31 ms\n2 probes, 0 % loss; min 0.31, median 0.31, max 0.31 ms\n',
    );
  }
  const far = await weave(['ping', 'host3']);
  assert.match(
    far.stdout,
    /^host3, through host2: encrypted.*; latency is measured only to the first hop, host2\n/,
  );
  control.peers.pings.clear();
  const silent = await weave(['ping', 'host2', '--output', 'json']);
  assert.equal(silent.code, 1);
  const { lossPercent, least, advice, way } = JSON.parse(silent.stdout);
  assert.deepEqual([lossPercent, least, way.mtu], [100, null, 1412]);
  assert.match(advice, /weave doctor/);
});

test("weave ping reports whether the relay to an unresponsive workload's host is up", async (t) => {
  const { control, weave } = await mesh(t);
  const gone = await weave(['ping', 'web', '--count', '1']);
  assert.equal(gone.code, 1);
  assert.match(
    gone.stdout,
    /no reply\n1 probe, 100 % loss\n[\d.]+ did not reply, and neither did host2, which relays/,
  );
  control.peers.pings.set(`${H2} 64`, answer(0.3, H2));
  assert.match(
    (await weave(['ping', '10.32.0.9'])).stdout,
    /10\.32\.0\.9 did not reply; the relay host2 is up, so .* the workload's host, host3/,
  );
  control.peers.pings.set('10.32.0.9', answer(0.9, H3));
  const { code, stdout } = await weave(['ping', 'web', '--count', '1']);
  assert.equal(code, 0);
  assert.match(stdout, /^web \(10\.32\.0\.9\) is on host3, through host2: .*\n0\.9 ms\n/);
});

test('weave ping --sweep finds the size above which packets are lost', async (t) => {
  const { control, weave } = await mesh(t);
  const sweepUpTo = async (limit: number): Promise<string> => {
    for (let bytes = 64; bytes <= limit; bytes++)
      control.peers.pings.set(`${H2} ${bytes}`, answer(0.3, H2));
    return (await weave(['ping', 'host2', '--sweep'])).stdout;
  };
  const narrow = await sweepUpTo(1216);
  assert.match(narrow, / {2}1024 bytes: ok\n {2}1216 bytes: ok\n {2}1280 bytes: lost\n/);
  assert.match(
    narrow,
    /above 1216 bytes are lost: .*'weave launch --take-over --mtu=1280' on all hosts\. IPv6/,
  );
  assert.match(await sweepUpTo(1333), /above 1333 bytes are lost: .*--mtu=1333' on all hosts\.\n/);
  for (const limit of [1400, 1412])
    assert.match(await sweepUpTo(limit), /All packet sizes up to the workload MTU/);
});

test('weave ping rejects unknown, local and unroutable targets with a reason', async (t) => {
  const { control, weave } = await mesh(t);
  const none = await weave(['ping', 'nobody']);
  assert.equal(none.code, 2);
  assert.match(none.stderr, /no host, workload, pod or DNS name matches "nobody"/);
  assert.match((await weave(['ping', 'host1'])).stderr, /because it is the local host\n/);
  assert.match((await weave(['ping', '--count', 'x', 'host2'])).stderr, /expected a number from 1/);
  const { Router, ...others } = meshReport();
  const Peers = Router.Peers?.map((peer) => ({ ...peer, Connections: [] })) ?? [];
  control.reporter.base = { ...others, Router: { ...Router, Peers, UnicastRoutes: [] } };
  const cut = await weave(['ping', 'host2']);
  assert.equal(cut.code, 1);
  assert.match(cut.stderr, /no route to host2: .*weave doctor/);
});

test('weave trace explains why a relay can read the traffic', async (t) => {
  const { control, weave } = await mesh(t);
  const report = meshReport();
  const members = { ...report.WeaveNet?.members, hosts: [{ peer: H1 }] };
  control.reporter.base = fake<ServedReport>({
    ...report,
    WeaveNet: { ...report.WeaveNet, members },
  });
  const { stdout } = await weave(['trace', 'host1', 'host3']);
  assert.match(
    stdout,
    /^ {2}relayed by host2, which can read the traffic: host3 has no host key$/m,
  );
  control.reporter.base = fake<ServedReport>({
    ...report,
    WeaveNet: { ...report.WeaveNet, members: null },
  });
  assert.match(
    (await weave(['trace', 'host1', 'host3'])).stdout,
    /host2, which can read the traffic\n/,
  );
  assert.doesNotMatch((await weave(['trace', 'host1', 'host2'])).stdout, /relayed/);
});

test('weave trace shows each host and connection along the path', async (t) => {
  const { control, weave } = await mesh(t);
  control.peers.pings.set('10.32.0.9', answer(0.9, H3));
  const { code, stdout } = await weave(['trace', 'blue', 'web', '80/tcp']);
  assert.equal(code, 0);
  const lines = stdout.split('\n');
  assert.equal(lines[0], 'blue (10.32.0.1) on host1');
  assert.match(lines[1] ?? '', /^ {2}-> host2: encrypted, sleeve .* 0\.3 ms, 0 % loss$/);
  assert.match(
    lines[2] ?? '',
    /^ {2}-> host3: details not available on this host \(run 'weave trace' on host3\)$/,
  );
  assert.equal(lines[3], '  relayed by host2, encrypted end to end to host3');
  assert.equal(lines[4], 'web (10.32.0.9) on host3');
  const json = JSON.parse((await weave(['trace', 'host3', 'host1', '--output=json'])).stdout);
  assert.deepEqual(json.hops, [H3, H2, H1]);
  const lost = await weave(['trace', 'blue', '10.32.7.7']);
  assert.equal(lost.code, 1);
  assert.match(lost.stdout, /FAULT: no reply from 10\.32\.7\.7/);
});

test('weave trace reports a local workload that does not answer', async (t) => {
  const { control, weave } = await mesh(t);
  control.peers.pings.clear();
  const { code, stdout } = await weave(['trace', 'host1', 'blue']);
  assert.equal(code, 1);
  assert.match(stdout, /FAULT: no reply from blue/);
});

test('weave trace says whether access rules apply to a host', async (t) => {
  const { control, weave } = await mesh(t);
  const policiesOf = async (...ends: string[]) =>
    /^Policies: (.*)/m.exec((await weave(['trace', ...ends])).stdout)?.[1];
  assert.equal(await policiesOf('host1', 'host2'), 'none, because there are no access rules');
  assert.equal(await policiesOf('blue', 'host2'), 'none on this host');
  const report = meshReport();
  const WeaveNet = { ...report.WeaveNet, podNetwork: { role: 'only' } };
  control.reporter.base = { ...report, WeaveNet } as ServedReport;
  assert.equal(await policiesOf('host1', 'host2'), 'none, because there are no access rules');
});

test('weave ping and weave trace refuse an Internet address instead of reporting a fault', async (t) => {
  const { control, weave } = await mesh(t);
  const IPAM = { Range: '10.32.0.0/12' };
  control.reporter.base = { ...meshReport(), IPAM } as ServedReport;
  const commands = [
    ['ping', '--count=1'],
    ['trace', 'blue'],
  ];
  for (const command of commands) {
    const { code, stdout, stderr } = await weave([...command, '198.51.100.80']);
    assert.deepEqual([code, stdout], [2, '']);
    assert.match(stderr, /cannot probe 198\.51\.100\.80: it is outside the overlay/);
    assert.equal((await weave([...command, '10.32.7.7'])).code, 1);
  }
  control.peers.pings.set('198.51.100.80', answer(0.9, H3));
  for (const command of commands)
    assert.equal((await weave([...command, '198.51.100.80'])).code, 0);
});

test("all commands accept a workload's name, ID, DNS name or address", async (t) => {
  const { control, weave, startRouter } = await mesh(t, false);
  const pod = 'ab'.repeat(32);
  const container = 'cd'.repeat(32);
  const mac = '02:00:00:00:00:01';
  control.attachments.attached = [
    { target: 'blue', container: null, mac, cidrs: ['10.32.0.1/12'] },
    { target: 'x', container: { id: pod, name: 'free/f1' }, mac, cidrs: ['10.32.0.2/12'] },
    { target: 'y', container: { id: container, name: 'shop' }, mac, cidrs: ['10.32.0.3/12'] },
  ];
  control.names = new FakeNames();
  const explained: string[] = [];
  control.policies = {
    statusText: () => '',
    metrics: async () => '',
    podAddresses: (name) => (name === 'iso/i1' ? ['fd00::a20:9', '10.32.0.9'] : []),
    explain: async (from, to) => {
      explained.push(from, to);
      return { allowed: true, lines: [] };
    },
  };
  await startRouter();
  const names = {
    '10.32.0.1': ['blue', '10.32.0.1'],
    '10.32.0.2': ['free/f1', pod, pod.slice(0, 12), 'abab', '10.32.0.2'],
    '10.32.0.3': ['shop', container, container.slice(0, 12), '10.32.0.3'],
    '10.32.0.9': ['iso/i1', 'web', 'web.weave.local', '10.32.0.9'],
  };
  for (const [address, words] of Object.entries(names)) {
    control.peers.pings.set(address, answer(0.9, address === '10.32.0.9' ? H3 : H1));
    for (const word of words) {
      assert.equal((await weave(['ping', '--count=1', word])).code, 0, `ping ${word}`);
      for (const ends of [
        [word, 'blue'],
        ['blue', word],
      ]) {
        const { code, stdout } = await weave(['trace', ...ends]);
        assert.equal(code, 0, `trace ${ends.join(' ')}`);
        assert.ok(stdout.includes(address));
      }
      explained.length = 0;
      assert.equal((await weave(['npc', 'explain', word, 'blue'])).code, 0);
      // Pod names are passed through unresolved, because the policy service resolves them.
      assert.deepEqual(explained, [word.includes('/') ? word : address, '10.32.0.1']);
      if (address === '10.32.0.9' || word === address) continue;
      assert.ok((await weave(['ps', word])).stdout.includes(address), `ps ${word}`);
      assert.equal((await weave(['dns-add', word, '-h', 'a.weave.local'])).code, 0);
    }
  }
  assert.deepEqual(
    (await weave(['ps', '--legacy'])).stdout.split('\n').map((line) => line.split(' ')[0]),
    ['blue', 'free/f1', 'cdcdcdcdcdcd', ''],
  );
});

test('weave trace explains the policies between IPv6-only pods, and reports no false fault', async (t) => {
  const { control, weave, startRouter } = await mesh(t, false);
  control.policies = {
    statusText: () => '',
    metrics: async () => '',
    podAddresses: (name) => [name === 'six/a' ? 'fd00::a20:8' : 'fd00::a20:9'],
    explain: async () => ({ allowed: true, lines: ['allowed'] }),
  };
  await startRouter();
  const { code, stdout } = await weave(['trace', 'six/a', 'six/b']);
  assert.match(stdout, /^Path: not checked.*\nPolicies: allowed\n/m);
  assert.equal(code, 0);
});

/** Starts a Kubernetes node whose policy controller gives the reply in `state`. */
async function clusterNode(t: Parameters<typeof fixture>[0]) {
  const made = await mesh(t, false);
  const report = meshReport();
  const WeaveNet = { ...report.WeaveNet, podNetwork: { role: 'only' } };
  made.control.reporter.base = { ...report, WeaveNet } as ServedReport;
  const reply: PolicyExplanationReply = { allowed: true, lines: ['allowed'] };
  const state = { reply, ports: new Set<string>() };
  const pods = new Map([
    ['x/a', ['10.32.0.1']],
    ['x/b', ['10.32.0.9']],
  ]);
  made.control.policies = {
    statusText: () => '',
    metrics: async () => '',
    podAddresses: (name) => pods.get(name) ?? [],
    explain: async (_from, _to, port) => {
      state.ports.add(port);
      return state.reply;
    },
  };
  made.control.peers.pings.set('10.32.0.9', answer(0.9, H3));
  await made.startRouter();
  return { ...made, state };
}

test('weave trace follows a Service to its backends, and fails if one is denied or silent', async (t) => {
  const { control, weave, state } = await clusterNode(t);
  const trace = (allowed: boolean, viaNode: string | null = null) => {
    const backends = [
      { pod: 'x/b', allowed: true },
      { pod: null, allowed },
    ];
    state.reply = { allowed: allowed || null, lines: ['verdict'], delivery: { viaNode, backends } };
    return weave(['trace', 'x/a', '10.96.0.7', '80']);
  };
  const direct = await trace(true);
  assert.equal(direct.code, 0);
  assert.match(direct.stdout, /^x\/a .* on host1\n.*\nx\/b .* on host3\n.*Policies: verdict/s);
  assert.match(
    (await trace(true, 'host2')).stdout,
    /^Path: not checked from x\/a to host2.*\nhost2\n/,
  );
  assert.equal((await trace(false)).code, 1);
  control.peers.pings.delete('10.32.0.9');
  const silent = await trace(true);
  assert.equal(silent.code, 1);
  assert.match(silent.stdout, /FAULT: no reply from x\/b/);
});

test('weave trace checks the policies for a node, and for its default port', async (t) => {
  const { weave, state } = await clusterNode(t);
  await weave(['trace', 'x/a', 'x/b']);
  assert.deepEqual([...state.ports], ['443']);
  state.reply = { allowed: false, lines: ['denied'], sourceNode: 'host1' };
  const { code, stdout } = await weave(['trace', '192.0.2.1', 'x/b']);
  assert.match(stdout, /^host1\n.*Policies: denied/s);
  assert.equal(code, 1);
});

/** Runs two projects. The service `app.shop` has an unhealthy replica on host1. */
async function composeMesh(t: Parameters<typeof fixture>[0]): Promise<CliFixture> {
  const made = await mesh(t);
  const local = composeContainer(H1, 'shop', 'app', ['10.32.0.1'], 'unhealthy');
  const workloads = [
    local,
    composeContainer(H2, 'shop', 'app', ['10.32.0.2', 'fd00::2'], 'healthy'),
    composeContainer(H3, 'shop', 'db', ['10.32.0.3']),
    composeContainer(H2, 'blog', 'db', ['10.32.0.4']),
  ];
  made.control.reporter.base = withWorkloads(meshReport(), workloads);
  const { id, name } = local.container;
  made.control.attachments.attached = [
    { target: id, container: { id, name }, mac: '02:00:00:00:00:01', cidrs: ['10.32.0.1/12'] },
  ];
  for (const { Address, Origin } of workloads.flatMap(({ entries }) => entries))
    made.control.peers.pings.set(Address, answer(0.5, Origin));
  return made;
}

test('weave trace and weave ping say which replica they test, and how to choose another', async (t) => {
  const { weave } = await composeMesh(t);
  for (const command of [
    ['trace', 'host3'],
    ['ping', '--count=1'],
  ]) {
    const linesFor = async (name: string) => (await weave([...command, name])).stdout.split('\n');
    assert.deepEqual((await linesFor('app.shop.weave.local')).slice(0, 2), [
      'app.shop.weave.local has 2 replicas; testing shop-app-1 on host2, healthy',
      '  To test another, use its address: 10.32.0.1 (shop-app-1 on host1, unhealthy)',
    ]);
    assert.match((await linesFor('shop-app-1'))[0] ?? '', /testing shop-app-1 on host1/);
    const chosen = (await linesFor('10.32.0.1')).join('\n');
    assert.match(chosen, /^shop-app-1 \(10\.32\.0\.1\) (is )?on /m);
    assert.doesNotMatch(`${chosen} ${await linesFor('db.shop')}`, /replicas/);
  }
});

test("a short name means the source's project, and otherwise the error lists the projects", async (t) => {
  const { weave } = await composeMesh(t);
  for (const source of ['shop-app-1', '10.32.0.2'])
    assert.match((await weave(['trace', source, 'db'])).stdout, /^db\.shop \(10\.32\.0\.3\) on/m);
  for (const name of ['db', 'db.weave.local']) {
    const { code, stderr } = await weave(['trace', 'host1', name]);
    assert.equal(code, 2);
    assert.match(stderr, /only inside Compose projects; add the project: db\.blog, db\.shop\n/);
  }
});

const IN_SUBNETS = [
  composeContainer(H2, 'monitoring', 'prom', ['10.40.1.3/12']),
  composeContainer(H2, 'shop', 'web', ['10.46.0.1/16']),
  composeContainer(H2, 'shop', 'api', ['10.46.0.2/16', '10.47.0.2/16']),
  composeContainer(H3, 'shop', 'db', ['10.47.0.3/16']),
  composeContainer(H3, 'shop', 'old', ['10.45.0.4']),
];

test('weave trace uses a shared subnet, and fails between workloads that have none', async (t) => {
  const { control, weave } = await mesh(t);
  control.reporter.base = withWorkloads(meshReport(), IN_SUBNETS);
  for (const { Address, Origin } of IN_SUBNETS.flatMap(({ entries }) => entries))
    control.peers.pings.set(Address, answer(0.5, Origin));
  for (const [from, to, code, expected] of [
    [
      'prom.monitoring',
      'db.shop',
      1,
      /^FAULT: .*\(10.32.0.0\/12 and 10.47.0.0\/16\).*\n {2}-> put/m,
    ],
    ['db.shop', 'prom.monitoring', 1, /\(10.47.0.0\/16 and 10.32.0.0\/12\)/],
    ['blue', 'db.shop', 1, /different subnets/],
    ['web.shop', 'db', 1, /\(10.46.0.0\/16 and 10.47.0.0\/16\)/],
    ['web.shop', '10.47.0.2', 1, /-> use the destination's address 10.46.0.2 instead/],
    ['api.shop', 'db', 0, /^api.shop \(10.47.0.2\) on host2/m],
    ['db.shop', 'api', 0, /^api.shop \(10.47.0.2\) on host2/m],
    ['web.shop', 'api', 0, /^api.shop \(10.46.0.2\) on host2/m],
    ['web.shop', 'old', 0, /^old.shop/m],
    ['host1', 'db.shop', 0, /^db.shop/m],
  ] as const) {
    const result = await weave(['trace', from, to]);
    assert.match(result.stdout, expected);
    assert.equal(result.code, code, result.stdout);
  }
  control.attachments.attached = control.attachments.attached.map((each) => ({
    ...each,
    isVm: true,
  }));
  assert.equal((await weave(['trace', 'blue', 'db.shop'])).code, 0);
});

test('weave trace fails between a host and a container that is only on closed networks', async (t) => {
  const { control, weave } = await mesh(t);
  const containers = [
    composeContainer(H2, 'shop', 'db', ['10.50.1.2/24']),
    composeContainer(H2, 'shop', 'web', ['10.40.1.3/12', '10.50.1.3/24']),
    composeContainer(H2, 'shop', 'own', ['10.46.0.2/16']),
    { entries: [dnsEntry(H2, 'weave:expose', 'host2', '10.40.0.0')] },
  ];
  const report = withWorkloads(meshReport(), containers);
  const networks = ['10.50.1.0/24', '10.46.0.0/16'].map((subnet) => ({
    name: 'shop',
    subnet,
    isClosed: true,
    containers: [],
  }));
  const docker = preserveEmptyJsonArrays({ containers: [], networks, routedAddresses: [] });
  control.reporter.base = { ...report, WeaveNet: { ...report.WeaveNet, docker } } as typeof report;
  for (const { Address, Origin } of containers.flatMap(({ entries }) => entries))
    control.peers.pings.set(Address, answer(0.5, Origin));
  for (const [from, to, code] of [
    ['host3', 'db.shop', 1],
    ['db.shop', 'host3', 1],
    ['host2', 'db.shop', 0],
    ['db.shop', 'host2', 1],
    ['host3', '10.50.1.3', 1],
    ['host3', 'own.shop', 1],
    ['host1', 'own.shop', 1],
    ['host3', 'web.shop', 0],
    ['web.shop', 'db.shop', 0],
  ] as const) {
    const result = await weave(['trace', from, to]);
    assert.equal(result.code, code, result.stdout);
    assert.equal(/Docker networks are closed/.test(result.stdout), code === 1);
  }
});

test('a rule is reported only if its containers are known to share no subnet', () => {
  const report = withWorkloads(meshReport(), IN_SUBNETS);
  const sources = ['prom.monitoring', 'api.shop', 'old.shop', 'any', '10.46.0.0/16'];
  const rules = { rules: sources.map((source) => `${source} -> db.shop tcp/5432`) };
  const problems = assembleProblems(
    fromServedReport(fake<ServedReport>({ ...report, WeaveNet: { ...report.WeaveNet, rules } })),
    [],
  );
  assert.deepEqual(
    problems.flatMap(({ code, subject }) => (code === 'rule-across-subnets' ? subject : [])),
    ['rules/prom.monitoring -> db.shop tcp/5432'],
  );
});

test("weave ps lists all hosts' workloads in a pipe as on a terminal, and keeps the old format behind --legacy", async (t) => {
  const { host, weave } = await composeMesh(t);
  assert.match(
    (await weave(['ps', '--legacy'])).stdout,
    /^\w{12} 02:00:00:00:00:01 10\.32\.0\.1\/12\n$/,
  );
  const [first] = JSON.parse((await weave(['ps', '--output=json'])).stdout);
  assert.deepEqual([first.project, first.service, first.host], ['blog', 'db', 'host2']);
  const piped = await weave(['ps']);
  host.rows = 24;
  assert.deepEqual(await weave(['ps']), piped);
  assert.deepEqual(piped.stdout.split('\n'), [
    'NAME        PROJECT  HOST   STATE      ADDRESS    DNS NAME              NETWORKS',
    'blog-db-1   blog     host2  running    10.32.0.4  db.blog.weave.local   -',
    'shop-app-1  shop     host1  unhealthy  10.32.0.1  app.shop.weave.local  -',
    'shop-app-1  shop     host2  healthy    10.32.0.2  app.shop.weave.local  -',
    'shop-db-1   shop     host3  running    10.32.0.3  db.shop.weave.local   -',
    '',
  ]);
  const named = await weave(['ps', 'shop-app-1']);
  assert.equal(named.stdout, 'shop-app-1 02:00:00:00:00:01 10.32.0.1/12\n');
});

test('weave trace and weave ping never call a stopped host unreachable', async (t) => {
  const { control, weave } = await mesh(t);
  control.reporter.base = syntheticReport(3, { stopped: 2 });
  const hosts = assessHostHealth(fromServedReport(control.reporter.base));
  const local = control.reporter.base.Router.NickName;
  const stopped = hosts.find(({ state }) => state === 'stopped')?.nickname;
  for (const command of [`trace ${local} ${stopped}`, `trace ${local} typo`, `ping ${stopped}`]) {
    const { stdout, stderr } = await weave(command.split(' '));
    assert.doesNotMatch(stdout + stderr, /unreachable/);
    assert.match(stdout + stderr, / is stopped/);
  }
});
