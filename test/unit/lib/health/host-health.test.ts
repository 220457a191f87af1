/**
 * Tests the host health evaluation shared by `weave doctor`, `weave top`, the dashboard and the
 * metrics.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CUT_OFF } from '../../../../ipam/problems.ts';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import type { ClusterNodeReport } from '../../../../lib/api/status-report.ts';
import { findEndpoint } from '../../../../lib/health/find-endpoint.ts';
import {
  assessHostHealth,
  type HostHealth,
  isUnencryptedConnection,
  levelOf,
} from '../../../../lib/health/host-health.ts';
import { assembleProblems, summarizeHealth } from '../../../../lib/health/problem-list.ts';
import { fake } from '../../../support/context.ts';
import { emptyReport } from '../../../support/fakes/reporter.ts';
import type { ServedReport } from '../../../support/served-report.ts';

interface Neighbour {
  readonly nickname: string;
  readonly state?: string;
  readonly code?: string;
  readonly outbound?: boolean;
  readonly address?: string;
  readonly milliseconds?: number;
  readonly lossPercent?: number;
  readonly probes?: number;
  readonly encrypted?: boolean;
  /** Seconds since the host disappeared from the topology. */
  readonly absent?: number;
  readonly isRelayed?: boolean;
  /** Whether the address has never replied, so that the peer behind it is unidentified. */
  readonly isUnknown?: boolean;
}

function reportOf(neighbours: readonly Neighbour[]): ServedReport {
  const base = emptyReport();
  const [self = assert.fail()] = base.Router.Peers ?? [];
  const all = neighbours.map((neighbour, index) => ({
    ...neighbour,
    name: `82:00:00:00:01:0${index}`,
    address: neighbour.address ?? `192.0.2.${index + 1}:6783`,
  }));
  const listed = all.filter(({ state }) => state !== undefined);
  return fake<ServedReport>({
    ...base,
    Router: {
      ...base.Router,
      Peers: [
        ...all
          .filter(({ absent, isUnknown }) => absent === undefined && !isUnknown)
          .map(({ name, nickname }) => ({ ...self, Name: name, NickName: nickname })),
        self,
      ],
      UnicastRoutes: all
        .filter(({ isRelayed, state }) => isRelayed || state === 'established')
        .map(({ name, isRelayed }) => ({ Dest: name, Via: isRelayed ? 'relay' : name })),
      Connections: listed.map(({ address, state, outbound = true, encrypted = true }) => ({
        Address: address,
        Outbound: outbound,
        State: state ?? '',
        Info: 'as in the status',
        Attrs: state === 'established' ? { mtu: 1412, encrypted } : null,
      })),
    },
    WeaveNet: {
      connections: listed.map((neighbour) => ({
        address: neighbour.address,
        errorCode: neighbour.code ?? null,
        overlayReason: null,
        peer: neighbour.isUnknown ? null : neighbour.name,
        nickname: neighbour.isUnknown ? '' : neighbour.nickname,
        roundTrip: {
          roundTripMs: neighbour.milliseconds ?? 0.3,
          lost: ((neighbour.lossPercent ?? 0) * (neighbour.probes ?? 30)) / 100,
          probes: neighbour.probes ?? 30,
        },
      })),
      ipam: {
        owners: all
          .filter(({ absent }) => absent !== undefined)
          .map(({ name, nickname, absent }) => ({
            peer: name,
            nickname,
            reachable: false,
            unreachableMs: 1000 * (absent ?? 0),
          })),
      },
    },
  });
}

const established = { state: 'established' } as const;
const refused = { state: 'failed', code: 'tcp-econnrefused' } as const;

function evaluateNeighbour(neighbour: Omit<Neighbour, 'nickname'>): HostHealth {
  const [self, other, ...more] = assessHostHealth(
    fromServedReport(reportOf([{ nickname: 'two', ...neighbour }])),
  );
  assert.equal(self?.state, 'self');
  assert.deepEqual(more, []);
  return other as HostHealth;
}

/** Assesses the hosts on a Kubernetes node whose other node is at 192.168.1.2. */
function assessOnNode(neighbours: readonly Neighbour[], node: Partial<ClusterNodeReport> = {}) {
  const report = reportOf(neighbours);
  const home = { name: 'home.example.org', peer: null, addresses: ['192.168.1.2'] };
  const nodes = [{ ...home, hasOwnAddress: true, ...node }];
  const podNetwork = { role: 'only', pods: 0, waiting: 0, runtime: '', nodes } as const;
  const WeaveNet = { ...(report.WeaveNet ?? assert.fail()), podNetwork };
  return assessHostHealth(fromServedReport({ ...report, WeaveNet }));
}

const findNodeFaults = (...args: Parameters<typeof assessOnNode>): string[] =>
  assessOnNode(...args).flatMap(({ nickname, problem }) => (problem === null ? [] : nickname));

const target = { nickname: '', isUnknown: true, address: '192.168.1.2:6783', ...refused };
const stranger = { ...target, code: 'wrong-password' };

test("a Kubernetes node's private address is a problem only while nothing else reports on that node", () => {
  const home = { nickname: 'home', isRelayed: true };
  assert.deepEqual(findNodeFaults([target]), [target.address]);
  assert.deepEqual(findNodeFaults([target, { ...home, nickname: 'other' }]), [target.address]);
  assert.deepEqual(findNodeFaults([target, home]), []);
  assert.deepEqual(findNodeFaults([stranger, home]), []);
  assert.deepEqual(findNodeFaults([target, { ...home, nickname: 'home-0101' }]), []);
  const renamed = [target, { ...home, nickname: 'renamed' }];
  assert.deepEqual(findNodeFaults(renamed, { peer: '82:00:00:00:01:01' }), []);
  const absent = { nickname: 'home', absent: 60 };
  assert.deepEqual(findNodeFaults([target, absent]), ['home']);
  assert.deepEqual(findNodeFaults([stranger, absent]), ['home', target.address]);
  const configured = { ...target, address: '192.168.1.9:6783' };
  assert.deepEqual(findNodeFaults([configured, home]), [configured.address]);
});

test('the advice about a Kubernetes node uses the tools of Kubernetes', () => {
  const adviceFor = (...neighbours: Neighbour[]): string =>
    assessOnNode(neighbours).find(({ problem }) => problem)?.problem?.fix?.text ?? '';
  for (const code of ['tcp-econnrefused', 'tcp-etimedout', 'tcp-overlay-address']) {
    const advice = adviceFor({ ...target, code });
    assert.match(advice, /no longer exists, run 'kubectl delete node home\.example\.org'$/);
    assert.doesNotMatch(advice, /weave launch|weave forget|--ipalloc/);
  }
  assert.match(adviceFor({ ...target, address: '192.168.1.9:6783' }), /weave launch.*weave forget/);
  assert.match(
    adviceFor({ nickname: 'home', absent: 60 }, { nickname: 'home', ...established }),
    /node is removed automatically/,
  );
});

test('a Kubernetes node that shares its address is a problem until it has connected itself', () => {
  const shared = { hasOwnAddress: false };
  const neighbour = { nickname: 'neighbour', address: target.address, ...established };
  for (const connections of [[], [target], [neighbour]]) {
    assert.deepEqual(findNodeFaults(connections, shared), ['home.example.org']);
    const home = { nickname: 'home', isRelayed: true };
    assert.deepEqual(findNodeFaults([...connections, home], shared), []);
  }
});

test('a host that was reached through an absent relay may need a public host', () => {
  const report = reportOf([
    { nickname: 'public', absent: 60, state: 'failed', code: 'tcp-etimedout' },
    { nickname: 'unlinked', absent: 60 },
  ]);
  const [, ...hosts] = assessHostHealth(fromServedReport(report));
  assert.deepEqual(
    hosts.map(({ state, problem }) => [
      state,
      problem?.code,
      /public host/.test(`${problem?.message}`),
    ]),
    [
      ['unreachable', 'host-unreachable', false],
      ['unreachable', 'host-unreachable', true],
    ],
  );
});

test('the advice for a high round-trip time covers an upload that fills a modem', () => {
  const [host] = assessHostHealth(
    fromServedReport(reportOf([{ nickname: 'far', ...established, milliseconds: 450 }])),
  ).slice(-1);
  assert.match(host?.problem?.fix?.text ?? '', /'weave ping [\d.]+'.* uploads.*\(SQM\)/);
});

test('the host health report derives a state, a severity and a reason from each connection state', () => {
  const cases: readonly [Omit<Neighbour, 'nickname'>, state: string, level: string, RegExp][] = [
    [established, 'connected', 'ok', /^$/],
    [{ ...established, encrypted: false }, 'unencrypted', 'ok', /^$/],
    [{ ...established, lossPercent: 12, probes: 50 }, 'lossy', 'warning', /^12 % packet loss$/],
    [{ ...established, lossPercent: 4.9 }, 'connected', 'ok', /^$/],
    // A single lost probe among the first few does not make the link lossy.
    [{ ...established, lossPercent: 33.3, probes: 3 }, 'connected', 'ok', /^$/],
    [{ ...established, milliseconds: 299 }, 'connected', 'ok', /^$/],
    [{ ...established, milliseconds: 300 }, 'slow', 'warning', /300 ms/],
    [{ isRelayed: true }, 'relayed', 'ok', /^$/],
    [{ isRelayed: true, ...refused }, 'relayed', 'ok', /^$/],
    [{ state: 'connecting' }, 'connecting', 'warning', /not connected yet/],
    [refused, 'stopped', 'fault', /no router/],
    [{ state: 'stopped', code: 'peer-stopped' }, 'stopped', 'ok', /^$/],
    [{ state: 'stopped', code: 'peer-stopped', absent: 300 }, 'stopped', 'ok', /^$/],
    [{ state: 'failed', code: 'tcp-etimedout' }, 'unreachable', 'fault', /^no reply to TCP/],
    [{ state: 'pending' }, 'unreachable', 'fault', /no UDP/],
    [{}, 'unreachable', 'fault', /^unreachable$/],
    [{ absent: 300 }, 'unreachable', 'fault', /^unreachable for 5 min$/],
    [{ absent: 300, ...refused }, 'stopped', 'fault', /^down for 5 min: .*no router/],
    [{ isUnknown: true, ...refused }, 'stopped', 'fault', /no router/],
  ];
  for (const [neighbour, state, level, fault] of cases) {
    const host = evaluateNeighbour(neighbour);
    assert.deepEqual([host.state, levelOf(host)], [state, level], JSON.stringify(neighbour));
    assert.match(host.problem?.message ?? '', fault);
  }
});

test('a connection that is still being set up is reported as encrypted if the network uses encryption', () => {
  assert.deepEqual(
    [null, { name: 'sleeve' }, { mtu: 1412 }, { mtu: 1412, encrypted: true }].map((attributes) => [
      isUnencryptedConnection(attributes, true),
      isUnencryptedConnection(attributes, false),
    ]),
    [
      [false, true],
      [false, true],
      [true, true],
      [false, false],
    ],
  );
});

test('the host health report ignores a peer address that points to the local host', () => {
  const own = { state: 'failed', code: 'connected-to-self', nickname: '' };
  const hosts = assessHostHealth(fromServedReport(reportOf([{ ...own, isUnknown: true }])));
  assert.deepEqual(
    hosts.map(({ state }) => state),
    ['self'],
  );
  assert.equal(
    evaluateNeighbour(own).problem?.message,
    'the peer address is a local address of this host',
  );
});

test('the host health report shows the nickname of an offline member that this router has never connected to', () => {
  const report = reportOf([{ nickname: '', absent: 5 }]);
  const hosts = [{ peer: '82:00:00:00:01:00', nickname: 'two' }];
  const WeaveNet = { ...report.WeaveNet, members: { legacyPeers: [], hosts } };
  assert.equal(
    assessHostHealth(fromServedReport(fake<ServedReport>({ ...report, WeaveNet })))[1]?.nickname,
    'two',
  );
});

test('does not list a removed host that keeps trying to connect', () => {
  const calls = { state: 'failed', code: 'peer-removed', outbound: false };
  for (const nickname of ['attacker', '']) {
    const hosts = assessHostHealth(
      fromServedReport(reportOf([{ nickname, ...calls, isUnknown: nickname === '' }])),
    );
    assert.equal(hosts.length, 1);
  }
});

test('does not list a configured peer that has left the network', () => {
  const left = { nickname: '', state: 'stopped', code: 'peer-left', isUnknown: true };
  assert.equal(assessHostHealth(fromServedReport(reportOf([left]))).length, 1);
});

test('the host health report omits a non-member whose inbound connection was rejected', () => {
  const calls = { nickname: '', state: 'failed', outbound: false, isUnknown: true };
  for (const code of ['wrong-password', 'new-password', 'version-mismatch']) {
    assert.equal(
      assessHostHealth(fromServedReport(reportOf([{ ...calls, code }]))).length,
      1,
      code,
    );
  }
});

test('the host health report lists each host once, even if it has several connections', () => {
  const hosts = assessHostHealth(
    fromServedReport(
      reportOf([
        { nickname: 'zoe', ...established },
        { nickname: 'ann', ...established },
        { nickname: '', isUnknown: true, ...refused, address: '192.0.2.9:6783' },
        // An inbound connection from the same host.
        {
          nickname: '',
          isUnknown: true,
          state: 'failed',
          outbound: false,
          address: '192.0.2.9:4711',
        },
      ]),
    ),
  );
  assert.deepEqual(
    hosts.map(({ nickname }) => nickname),
    ['host1', 'ann', 'zoe', '192.0.2.9:6783'],
  );
  const report = reportOf([{ nickname: 'two', ...established }]);
  const [connection] = report.Router.Connections ?? [];
  const [extra] = report.WeaveNet?.connections ?? [];
  const other = { ...connection, Address: '198.51.100.7:6783', State: 'failed' };
  const twice = {
    ...report,
    Router: { ...report.Router, Connections: [other, connection] },
    WeaveNet: { ...report.WeaveNet, connections: [{ ...extra, roundTrip: null }, extra] },
  } as ServedReport;
  assert.deepEqual(
    assessHostHealth(fromServedReport(twice)).map(({ state }) => state),
    ['self', 'connected'],
  );
});

test('the health report suggests weave rmpeer for an unreachable host whose nickname another host now uses', () => {
  const former = { nickname: 'two', absent: 60 };
  const [, first, second] = assessHostHealth(
    fromServedReport(reportOf([former, { nickname: 'two', ...established }])),
  );
  assert.match(
    `${first?.problem?.message} -> ${first?.problem?.fix?.text}`,
    /^unreachable for 1 min; another host has the same nickname -> .*'weave rmpeer 82:00:/,
  );
  assert.equal(second?.problem, null);
  const [, alone] = assessHostHealth(
    fromServedReport(reportOf([former, { nickname: 'x', ...established }])),
  );
  assert.doesNotMatch(alone?.problem?.fix?.text ?? '', /rmpeer/);
});

test('the health report suggests weave forget for a configured peer that has never responded', () => {
  const peer = { nickname: 'two', ...refused, address: '192.0.2.7:6783' };
  const [, unknown] = assessHostHealth(fromServedReport(reportOf([{ ...peer, isUnknown: true }])));
  assert.match(
    `${unknown?.problem?.fix?.text}`,
    /weave launch.* 'weave forget 192\.0\.2\.7' here$/,
  );
  const [, known] = assessHostHealth(fromServedReport(reportOf([peer])));
  assert.match(
    `${known?.problem?.fix?.text}`,
    /weave launch.* 'weave join-token' here and the printed command there$/,
  );
});

test('on a password mismatch, the health report advises the new host to join the existing network', () => {
  const stranger = { nickname: 'new', state: 'failed', isUnknown: true, address: '192.0.2.7:6783' };
  for (const code of ['wrong-password', 'password-only-remote']) {
    const alone = assessHostHealth(fromServedReport(reportOf([{ ...stranger, code }])));
    assert.match(
      `${alone[1]?.problem?.fix?.text}`,
      /join-token' on 192\.0\.2\.7; .* command on this host\./,
    );
    const left = { nickname: 'two', absent: 9 };
    const cutOff = assessHostHealth(
      fromServedReport(reportOf([left, { ...left, nickname: 'x' }, { ...stranger, code }])),
    );
    assert.match(
      `${cutOff[3]?.problem?.fix?.text}`,
      /whose network you want to keep \(this host or 192\.0\.2\.7\); /,
    );
    const both = assessHostHealth(
      fromServedReport(
        reportOf([
          { nickname: 'two', ...established },
          { ...stranger, code },
        ]),
      ),
    );
    assert.match(
      `${both[2]?.problem?.fix?.text}`,
      /join-token' on an admin; .* command on 192\.0\.2\.7\./,
    );
  }
});

test('the health report shows a fault when a stopped host comes back with a different password', () => {
  const stopped = { state: 'stopped', code: 'peer-stopped', absent: 5, address: '192.0.2.7:6783' };
  const { Router, WeaveNet, ...report } = reportOf([{ nickname: 'two', ...stopped }]);
  const call = {
    Address: '192.0.2.7:40001',
    Outbound: false,
    State: 'failed',
    Info: '',
    Attrs: null,
  };
  const extra = { address: call.Address, errorCode: 'wrong-password', peer: null };
  const [, host] = assessHostHealth(
    fromServedReport({
      ...report,
      Router: { ...Router, Connections: [...(Router.Connections ?? []), call] },
      WeaveNet: { ...WeaveNet, connections: [...(WeaveNet?.connections ?? []), extra] },
    } as ServedReport),
  );
  assert.equal(host?.problem?.message, 'unreachable for 5 s: the peer has a different password');
});

test("a worker's failed connection to Weave Net 2 is a fault only if no admin relays the traffic", () => {
  const failed = { nickname: 'old', state: 'failed', code: 'legacy-needs-admin' };
  assert.equal(evaluateNeighbour({ ...failed, isRelayed: true }).problem, null);
  const faultsOf = (isReachable: boolean): (string | null)[] => {
    const report = reportOf([{ ...failed, isUnknown: true }]);
    const members = { hosts: [], legacyPeers: [{ reachable: isReachable }] };
    const WeaveNet = { ...report.WeaveNet, members };
    const hosts = assessHostHealth(fromServedReport(fake<ServedReport>({ ...report, WeaveNet })));
    return hosts.flatMap(({ problem }) => (problem === null ? [] : [problem.fix?.text ?? null]));
  };
  assert.deepEqual(faultsOf(true), []);
  assert.deepEqual(faultsOf(false), [
    "run 'weave connect 192.0.2.1' on an admin, and keep that admin running",
  ]);
});

test("the advice for an inbound connection without UDP names this network's port", () => {
  const report = reportOf([
    { nickname: 'two', state: 'pending', outbound: false, address: '192.0.2.7:40000' },
  ]);
  const [, host] = assessHostHealth(
    fromServedReport({ ...report, Router: { ...report.Router, Port: 7000 } }),
  );
  assert.match(host?.problem?.fix?.text ?? '', /open UDP port 7000/);
});

test('a stopped host is not confused with another host behind the same address', () => {
  const [, stopped] = assessHostHealth(
    fromServedReport(
      reportOf([
        {
          nickname: 'a',
          state: 'stopped',
          code: 'peer-stopped',
          absent: 5,
          address: '192.0.2.7:6783',
        },
        { nickname: 'b', ...established, outbound: false, address: '192.0.2.7:40000' },
      ]),
    ),
  );
  assert.deepEqual([stopped?.state, stopped?.problem], ['stopped', null]);
});

test('a host is found by its address although an earlier attempt from there has failed', () => {
  const report = reportOf([
    { nickname: '', ...refused, isUnknown: true, address: '192.0.2.7:7000' },
    { nickname: 'two', ...established, address: '192.0.2.7:6783' },
  ]);
  const found = findEndpoint('192.0.2.7', {
    report: fromServedReport(report),
    attachments: [],
    podAddresses: () => [],
  });
  assert.equal(found.label, 'two');
});

test('suggested commands name an IPv6 peer in a form that the shell and the CLI accept', () => {
  const fixFor = (code: string, address: string): string =>
    evaluateNeighbour({ state: 'failed', code, address }).problem?.fix?.text ?? '';
  const ambiguous = '[2001:db8::1:1234]:6783';
  assert.match(fixFor('legacy-over-ipv6', ambiguous), /'weave forget "\[2001:db8::1:1234\]"'/);
  assert.match(fixFor('legacy-needs-admin', ambiguous), /'weave connect "\[2001:db8::1:1234\]"'/);
  assert.match(fixFor('legacy-over-ipv6', '[2001:db8::7]:6783'), /'weave forget 2001:db8::7'/);
  assert.match(fixFor('legacy-over-ipv6', '[2001:db8::7]:1'), /forget "\[2001:db8::7\]:1"'/);
});

test('an IPv6-only workload is found by its name and by any spelling of its address', () => {
  const report = reportOf([]);
  const cidrs = ['fd00::a20:5/108'];
  const attachments = [{ target: 'six', container: null, mac: '02:00:00:00:00:01', cidrs }];
  for (const name of ['six', 'fd00::a20:5', 'FD00:0::10.32.0.5']) {
    const { address, peer } = findEndpoint(name, {
      report: fromServedReport(report),
      attachments,
      podAddresses: () => [],
    });
    assert.deepEqual([address, peer], ['fd00::a20:5', report.Router.Name]);
  }
  const state = { report: fromServedReport(report), attachments, podAddresses: () => [] };
  assert.throws(() => findEndpoint('2001:db8::80', state), {
    code: 'endpoint-unknown',
    message: /probes only IPv4 addresses; test it with 'ping'/,
  });
});

test('a home whose only server was stopped has one fault, whose fix is to start the server', () => {
  const report = reportOf([
    { nickname: 'server', state: 'stopped', code: 'peer-stopped', absent: 20 },
    { nickname: 'home', absent: 20 },
  ]);
  const symptom = CUT_OFF.create('addresses', 'this host cannot reach any other range owner');
  assert.deepEqual(
    assembleProblems(fromServedReport(report), [symptom]).map(({ subject, fix }) => [
      subject,
      fix?.text,
    ]),
    [['host/home', "run 'weave launch' on server, whose router was stopped"]],
  );
});

test('the headline counts a host once if it is listed by its name and by its address', () => {
  const report = reportOf([
    { nickname: 'two', absent: 20 },
    { nickname: '', ...refused, isUnknown: true },
  ]);
  const { text } = summarizeHealth(
    assessHostHealth(fromServedReport(report)),
    assembleProblems(fromServedReport(report), []),
  );
  assert.match(text, /can't reach two$/);
});
