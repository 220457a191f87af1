/** Tests that `weave doctor` reports each fault together with its fix. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CliCommandError } from '../../../cli/command-interface.ts';
import { runDoctorChecks } from '../../../cli/doctor/checks.ts';
import type { DoctorDataSources } from '../../../cli/doctor/data-sources.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import type { MemberRole, MembershipReport } from '../../../lib/api/status-report.ts';
import { RouterUnreachableError } from '../../../lib/api/transport.ts';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../../../lib/api/workload-endpoints.ts';
import {
  defineFault,
  defineWarning,
  identifyProblem,
  type Problem,
} from '../../../lib/core/problem.ts';
import {
  CONNECTION_ERRORS,
  type ConnectionError,
  explainConnectionError,
} from '../../../lib/health/connection-problems.ts';
import { HOST_UNREACHABLE } from '../../../lib/health/problems.ts';
import { PEER_NAME_CHANGED } from '../../../router/peers/problems.ts';
import { nicknameOf, syntheticReport } from '../../support/browser/synthetic-network.ts';
import { fake } from '../../support/context.ts';
import { emptyReport } from '../../support/fakes/reporter.ts';
import { withProblems } from '../../support/problems.ts';
import type { ServedReport } from '../../support/served-report.ts';
import { runOk } from '../../support/shell.ts';
import { fixture } from './fixture.ts';

const TEXTS = { meaning: 'A test.', advice: 'wait' };
const fault = (code: string) => defineFault(code, TEXTS);

const ROUTER = { IPAM: {}, DNS: { Domain: 'weave.local.', Address: '10.2.1.1:53' } };

const HEALTHY: DoctorDataSources = {
  hasTun: () => true,
  lastExitReason: () => null,
  configErrors: async () => null,
  bridge: () => ({ exists: true, isUp: true, mtu: 1376 }),
  configuredPort: () => 6783,
  isPortInUse: () => false,
  disabledForwardingSysctl: () => null,
  hasDefaultRoute: () => true,
  underlayCidr: () => null,
  hasStrictRpFilter: () => false,
  listeningPorts: () => [],
  hasUfw: () => false,
  usesSystemdResolved: () => true,
  report: async () => fromServedReport(fake<ServedReport>({ ...emptyReport(), ...ROUTER })),
  notReadyReason: async () => null,
  vmPorts: async () => [],
  routes: async () => [],
  publications: async () => [],
  attachments: async () => [],
  exposures: async () => [],
  probeFirewall: async () => [],
  probeRuleTargets: async () => [],
  queryDns: async () => [],
  resolve: async () => [],
  probePeer: async () => null,
  leftovers: () => [],
};

const WITH_RULES = fake<ServedReport>({
  ...emptyReport(),
  WeaveNet: { connections: [], rules: { rules: ['web -> db'] } },
});

/** Returns a report with a single connection in the given state. */
function withConnection(
  code: string,
  State = 'failed',
  reason: string | null = null,
): ServedReport {
  const base = emptyReport();
  const address = '192.0.2.7:6783';
  const connection = {
    Address: address,
    Outbound: true,
    State,
    Info: 'as in the status',
    Attrs: null,
  };
  const extra = {
    address,
    overlay: null,
    overlayReason: reason,
    errorCode: code,
    protocolVersion: null,
  };
  return {
    ...base,
    Router: { ...base.Router, Connections: [connection] },
    WeaveNet: fake<NonNullable<ServedReport['WeaveNet']>>({ connections: [extra] }),
  };
}

async function problemsIn(sources: Partial<DoctorDataSources>, peer: string | null = null) {
  const findings = await runDoctorChecks({ ...HEALTHY, ...sources }, peer, true);
  return findings.filter(({ severity }) => severity !== 'ok');
}

/** Returns the only finding that is not OK, and fails unless there is exactly one. */
async function problemIn(
  sources: Partial<DoctorDataSources>,
  peer: string | null = null,
): Promise<Problem> {
  const problems = await problemsIn(sources, peer);
  assert.equal(problems.length, 1, JSON.stringify(problems));
  return problems[0] as Problem;
}

test("weave doctor says when the host's own programs lack the names of workloads", async () => {
  for (const isUsed of [true, false]) {
    const findings = await runDoctorChecks(
      { ...HEALTHY, usesSystemdResolved: () => isUsed },
      null,
      true,
    );
    assert.equal(
      findings.some(({ message }) => message.includes('own programs')),
      !isUsed,
    );
  }
});

test("weave doctor suspects this host's own connection only if no host responds", async () => {
  const owners = [
    { peer: '02:00:00:00:09:09', nickname: 'vps', reachable: false, unreachableMs: 9000 },
  ];
  for (const count of [1, 2]) {
    const base = syntheticReport(count);
    const report = withProblems(
      fake<ServedReport>({ ...base, WeaveNet: { ...base.WeaveNet, ipam: { owners } } }),
    );
    const { fix } = await problemIn({ report: async () => fromServedReport(report) });
    assert.equal(fix?.text.includes('may be offline'), count === 1);
  }
});

test("weave doctor shows each of the router's problems once, even if a probe finds it too", async () => {
  const blocked = fault('route-blocked').create('routes/10.9.0.0/16', 'blocked for 5 s');
  const twice = fault('used-twice').create('addresses/10.32.0.1', 'in use twice', 'detach one');
  const report = withProblems(WITH_RULES, [blocked, twice]);
  const problems = await problemsIn({
    report: async () => fromServedReport(report),
    notReadyReason: async () => 'addresses conflict with host2\n',
    routes: async () => [{ ...blocked, message: 'blocked for 6 s' }],
  });
  assert.deepEqual(problems.map(identifyProblem), report.WeaveNet?.problems.map(identifyProblem));
});

test('weave doctor HOST distinguishes unreachable, nonexistent and not checked', async () => {
  const resultFor = async (error: ConnectionError) => {
    const { code, severity } = await problemIn({ probePeer: async () => error }, 'host9');
    return [code, severity];
  };
  assert.deepEqual(await resultFor('tcp-etimedout'), ['host-unreachable', 'fault']);
  assert.deepEqual(await resultFor('unresolvable'), ['host-not-found', 'fault']);
  assert.deepEqual(await resultFor('lookup-failed'), ['not-checked', 'unknown']);
});

test('weave doctor HOST reports a member that is down as such, and never as OK or unknown', async () => {
  const report = syntheticReport(3, { stopped: 2 });
  const sources = {
    ...HEALTHY,
    report: async () => fromServedReport(report),
    probePeer: async () => 'unresolvable' as const,
  };
  const results = await runDoctorChecks(sources, nicknameOf(2), true);
  assert.deepEqual(
    results.filter(({ subject }) => subject.includes(nicknameOf(2))).map(({ code }) => code),
    ['router-stopped'],
  );
});

test('a configured peer whose lookup fails is not reported as nonexistent', async () => {
  const codeFor = async (error: string) =>
    (await problemIn({ report: async () => fromServedReport(withConnection(error)) })).code;
  assert.equal(await codeFor('target-unresolved'), 'host-not-found');
  assert.equal(await codeFor('target-lookup-failed'), 'connection-failed');
  assert.equal(await codeFor('tcp-ehostunreach'), 'host-unreachable');
});

test('weave doctor finds no faults on a healthy host', async () => {
  assert.deepEqual(await problemsIn({}, '192.0.2.9'), []);
});

test('weave doctor marks a check as unknown when its data source fails', async () => {
  const refusal = { isReply: false, chain: null, rule: null, isRouted: true };
  const scenarios: readonly Partial<DoctorDataSources>[] = [
    {},
    { report: async () => null },
    { report: async () => fromServedReport(WITH_RULES) },
    {
      report: async () =>
        fromServedReport(
          fake<ServedReport>({
            ...emptyReport(),
            WeaveNet: { connections: [], externalPorts: ['tap1'] },
          }),
        ),
    },
    {
      attachments: async () => [
        { target: 'weave:expose', container: null, mac: '', cidrs: ['10.2.1.1/24'] },
      ],
    },
    { report: async () => ({ ...fromServedReport(WITH_RULES), publications: [] }) },
    // The firewall type is only checked when a packet is rejected.
    {
      report: async () => fromServedReport(withConnection('tcp-etimedout')),
      probeFirewall: async (packets) => packets.map(() => ({ refusal, source: null })),
    },
    {
      report: async () => fromServedReport(withConnection('tcp-etimedout')),
      probeFirewall: async (packets) =>
        packets.map(() => ({ refusal: { ...refusal, chain: 'ip filter INPUT' }, source: null })),
    },
  ];
  for (const name of Object.keys(HEALTHY)) {
    const fail = (): never => {
      throw new Error(`${name} is not permitted`);
    };
    const found = await Promise.all(
      scenarios.map((scenario) =>
        runDoctorChecks({ ...HEALTHY, ...scenario, [name]: fail }, 'host9', true),
      ),
    );
    const unknownFindings = found.flat().filter(({ severity }) => severity === 'unknown');
    assert.match(unknownFindings[0]?.message ?? name, /^not checked: \w+ is not permitted$/);
  }
});

test('weave doctor does not call a rule target closed if its probe cannot be traced', async () => {
  const probe = { target: 'db', from: '10.32.0.9', to: '10.32.0.2', port: 9 };
  const { severity: state, message: text } = await problemIn({
    report: async () => fromServedReport(WITH_RULES),
    probeRuleTargets: async () => [{ ...probe, outcome: 'unknown' }],
  });
  assert.equal(state, 'unknown');
  assert.match(text, /could not determine whether the kernel dropped the test packets sent to db/);
});

test('weave doctor reports local faults such as a missing TUN device or a stopped router', async () => {
  assert.equal((await problemIn({ hasTun: () => false })).fix?.command, 'modprobe tun');
  const down = { exists: true, isUp: false, mtu: 1376 };
  assert.match(
    (await problemIn({ bridge: () => down })).message,
    /down; the router will repair it/,
  );
  const none = { report: async () => null };
  const stopped = await problemIn({ ...none, lastExitReason: () => 'no space left' });
  assert.match(stopped.message, /no router is running on this host; .* no space left/);
  assert.equal(stopped.fix?.command, null, 'launching again would fail in the same way');
  const taken = await problemIn({ ...none, isPortInUse: () => true });
  assert.match(
    `${taken.message} -> ${taken.fix?.text}`,
    /another program is using port 6783 -> find the process with 'ss -lntup/,
  );
  const silent = new CliCommandError('no answer from the DNS server', 7);
  assert.match(
    (await problemIn({ queryDns: () => Promise.reject(silent) })).message,
    /: no answer/,
  );
});

test('weave doctor explains how to enable IP forwarding, but does not report disabled forwarding as a fault', async () => {
  const findings = await runDoctorChecks(
    { ...HEALTHY, disabledForwardingSysctl: () => 'net.ipv4.ip_forward' },
    ...([null, true] as const),
  );
  const [finding] = findings.filter(({ subject }) => subject === 'forwarding');
  assert.deepEqual([finding?.severity, finding?.fix?.command], ['ok', null]);
  assert.match(finding?.fix?.text ?? '', /^if .* 'sysctl -w net.ipv4.ip_forward=1 \| tee -a /);
});

test('weave doctor reports packet loss, but not a narrow path', async () => {
  const base = withConnection('', 'established');
  const [connection] = base.Router.Connections ?? [];
  const withPath = (mtu: number, lossPercent: number): Partial<DoctorDataSources> => ({
    report: async () =>
      fromServedReport(
        fake<ServedReport>({
          ...base,
          Router: { ...base.Router, Connections: [{ ...connection, Attrs: { mtu } }] },
          WeaveNet: { connections: [{ roundTrip: { lost: lossPercent, probes: 100 } }] },
        }),
      ),
  });
  assert.deepEqual(await problemsIn(withPath(1412, 1)), []);
  const lossy = await problemIn(withPath(1412, 12));
  assert.match(
    `${lossy.message} -> ${lossy.fix?.text}`,
    /12 % packet loss.*weave ping 192\.0\.2\.7 --sweep/,
  );
  assert.deepEqual(await problemsIn(withPath(1312, 0)), []);
});

test('weave doctor reports only the root cause when the host cannot reach any peer', async () => {
  for (const [code, text] of [
    ['wrong-password', 'the peer has a different password'],
    ['removed', 'a peer says that this host was removed from the network'],
  ] as const) {
    const problem = await problemIn({
      report: async () =>
        fromServedReport(
          withProblems(withConnection(code), [
            fault('cut-off').create('addresses', 'no host is in reach'),
          ]),
        ),
      notReadyReason: async () => 'the passwords differ',
    });
    assert.equal(problem.message, text);
    assert.match(problem.fix?.text ?? '', /^run 'weave join-token' on/);
  }
});

test('weave doctor explains connection errors for both known peers and a host given as an argument', async () => {
  assert.equal(
    (await problemIn({ report: async () => fromServedReport(withConnection('something-new')) }))
      .message,
    'as in the status',
  );
  const silent = await problemIn({
    report: async () => fromServedReport(withConnection('', 'pending', 'no echo')),
  });
  assert.match(
    `${silent.message} ${silent.fix?.text}`,
    /^TCP works, .* get through \(no echo\) run 'weave doctor' on both .* open UDP port 6783/,
  );
  const named = await problemIn({ probePeer: async () => 'tcp-etimedout' }, '192.0.2.9:7000');
  assert.deepEqual(
    [named.message, named.fix?.text],
    ['no reply to TCP connection attempts', HOST_UNREACHABLE.advice],
  );
});

test('a host that is off or frozen gets one advice, whichever error is observed', async () => {
  for (const [error, state, observed] of [
    ['tcp-etimedout', 'failed', /^no reply to TCP/],
    ['tcp-ehostunreach', 'retrying', /^no route to host/],
    ['socket-unacknowledged', 'retrying', /^traffic has stopped/],
    ['data-path-lost', 'pending', /^traffic has stopped/],
    ['message-timeout', 'retrying', /^traffic has stopped/],
    ['protocol-header-timeout', 'failed', /accepts TCP connections, but no router responds/],
  ] as const) {
    const { message, fix } = await problemIn({
      report: async () => fromServedReport(withConnection(error, state)),
    });
    assert.match(message, observed);
    assert.deepEqual(fix, { text: HOST_UNREACHABLE.advice, command: null });
  }
});

test('weave doctor HOST repeats the diagnosis of weave status, whatever its own probe finds', async () => {
  const errors = Object.keys(CONNECTION_ERRORS) as ConnectionError[];
  // The router ignores a target that is this host itself.
  for (const error of errors.filter((other) => other !== 'connected-to-self')) {
    const report = withProblems(withConnection(error));
    for (const probed of [null, 'tcp-etimedout'] as const) {
      const sources = {
        ...HEALTHY,
        report: async () => fromServedReport(report),
        probePeer: async () => probed,
      };
      const results = await runDoctorChecks(sources, '192.0.2.7', true);
      const advised = results.filter(({ fix }) => fix !== null);
      assert.deepEqual(advised, report.WeaveNet?.problems, error);
    }
  }
});

test('a host with peers shows that it drops incoming connections, but not as a problem', async () => {
  const refusal = { isReply: false, chain: 'inet own in', rule: null, isRouted: true };
  const sources: DoctorDataSources = {
    ...HEALTHY,
    report: async () => fromServedReport(syntheticReport(2)),
    underlayCidr: () => '192.0.2.1/24',
    probeFirewall: async (packets) => packets.map(() => ({ refusal, source: null })),
  };
  const results = await runDoctorChecks(sources, null, true);
  const [blocked, ...others] = results.filter(({ message }) => message.includes('blocks'));
  assert.deepEqual([blocked?.severity, blocked?.fix?.command, others], ['ok', null, []]);
  assert.match(blocked?.fix?.text ?? '', /^if other hosts need .* tcp dport 6783 accept/);
});

test('weave doctor HOST tests the router port of that host', async () => {
  const base = emptyReport();
  const WeaveNet = { connections: [], hosts: [{ address: '10.32.0.2' }] };
  const report = fake<ServedReport>({
    ...base,
    Router: { ...base.Router, Port: 7000 },
    WeaveNet,
  });
  const dialled: string[] = [];
  const sources: Partial<DoctorDataSources> = {
    report: async () => fromServedReport(report),
    resolve: async (name) => [name === 'member' ? '10.32.0.2' : '192.0.2.9'],
    probePeer: async (peer) => {
      dialled.push(peer);
      return 'tcp-ehostunreach';
    },
  };
  assert.deepEqual(await problemsIn(sources, 'member'), []);
  assert.equal((await problemIn(sources, 'other')).code, 'host-unreachable');
  assert.deepEqual(dialled, ['other:7000']);
});

test('weave doctor suggests restarting a stopped router with weave launch, which keeps workloads attached', async () => {
  const sources = { ...HEALTHY, report: async () => null, leftovers: () => ['interfaces: weave'] };
  const findings = await runDoctorChecks(sources, null, true);
  assert.deepEqual(
    findings.flatMap(({ fix }) => fix?.command ?? []),
    ['weave launch'],
  );
});

test('every command that is suggested for a failed connection is valid shell syntax, and changes no firewall', async () => {
  const commands = (Object.keys(CONNECTION_ERRORS) as ConnectionError[]).flatMap((error) =>
    (['new', 'cut off', 'connected'] as const).flatMap((membership) => {
      const parameters = { host: '192.0.2.7', port: 7000, membership };
      const fix = explainConnectionError(error, '', parameters).fix?.text ?? '';
      assert.doesNotMatch(fix, /(?<!RIGHT_)HOST\b/);
      return [...fix.matchAll(/'([a-z]+ [^']*)'/g)].map(([, command = '']) => command);
    }),
  );
  const programs = new Set(commands.map((command) => command.split(' ')[0]));
  assert.deepEqual([...programs].sort(), ['ip', 'weave']);
  await runOk(['sh', '-n', '-c', commands.join('\n')]);
});

test('weave doctor prints its findings and exits with 1 if there is a fault', async (t) => {
  const { host, weave } = await fixture(t);
  const healthy = await weave(['doctor']);
  assert.equal(healthy.code, 0, healthy.stdout);
  assert.match(healthy.stdout, /^ok {7}bridge: .*\n\nNo faults found\.\n$/s);
  host.answer = 'tcp-etimedout';
  const faulty = await weave(['doctor', '192.0.2.9']);
  assert.equal(faulty.code, 1);
  assert.match(faulty.stdout, /FAULT {4}host 192\.0\.2\.9: no reply to TCP .*\n +-> check that/);
  const json = JSON.parse((await weave(['doctor', '--output=json'])).stdout);
  assert.deepEqual([json.problems, json.passed[0].severity], [[], 'ok']);
  host.answer = null;
  host.inspector = {
    ...host.inspector,
    bridge: () => {
      throw new Error('/sys is not mounted');
    },
  };
  const blind = await weave(['doctor']);
  assert.equal(blind.code, 1);
  assert.match(
    blind.stdout,
    /UNKNOWN {2}bridge: not checked: \/sys .*\n\n1 check could not be run\.\n$/,
  );
});

test('the last line of weave doctor mentions warnings, which do not fail it', async (t) => {
  const { control, weave } = await fixture(t);
  const problems = [defineWarning('split', TEXTS).create('Docker/db.shop', 'runs twice')];
  const WeaveNet = { connections: [], problems };
  control.reporter.base = fake<ServedReport>({ ...control.reporter.base, WeaveNet });
  const { code, stdout } = await weave(['doctor']);
  assert.match(stdout, /runs twice\n +-> wait\n\nNo faults found, but see the warning above\.\n$/);
  assert.equal(code, 0);
});

test('a host is advised to replace a member only if it has lost the key of that member', () => {
  const report = withConnection('name-held');
  const { Name: Peer } = report.Router;
  const commandFor = (
    status: MembershipReport['status'],
    role: MemberRole = 'worker',
    reported: Problem[] = [],
  ) => {
    const WeaveNet = { ...report.WeaveNet, members: { status, role, hosts: [], legacyPeers: [] } };
    const problems = withProblems(fake<ServedReport>({ ...report, WeaveNet }), reported).WeaveNet
      ?.problems;
    return problems?.find(({ code }) => code === 'not-a-member')?.fix?.text.split("'")[1];
  };
  for (const status of ['uncertified', 'shadowed', 'member'] as const)
    assert.equal(commandFor(status), `weave join-token --replace ${Peer}`);
  assert.equal(commandFor('shadowed', 'admin'), `weave join-token --admin --replace ${Peer}`);
  const clone = PEER_NAME_CHANGED.create('membership', 'switched to a new peer name');
  assert.equal(commandFor('uncertified', 'worker', [clone]), 'weave join-token');
  for (const status of ['removed', 'replaced'] as const)
    assert.equal(commandFor(status), 'weave join-token');
});

test('weave doctor reports an invalid configuration file, with or without a router', async () => {
  const invalid = { configErrors: async () => 'mtu: expected a number' };
  const { code, message } = await problemIn(invalid);
  assert.equal(code, 'config-invalid');
  assert.match(message, /mtu: expected a number/);
  const stopped = await problemsIn({ ...invalid, report: async () => null });
  assert.deepEqual(
    stopped.map((problem) => [problem.code, problem.fix?.command]),
    [
      ['config-invalid', null],
      ['no-router', null],
    ],
  );
});

test('weave doctor does not say that no address requests are pending while some are', async () => {
  const findingsFor = async (IPAM: object) => {
    const report = fake<ServedReport>({ ...emptyReport(), IPAM });
    const findings = await runDoctorChecks(
      { ...HEALTHY, report: async () => fromServedReport(report) },
      null,
      true,
    );
    return findings.filter(({ subject }) => subject === 'addresses').map(({ message }) => message);
  };
  assert.deepEqual(await findingsFor({}), ['no pending requests, no conflicts']);
  assert.deepEqual(await findingsFor({ PendingAllocates: ['c1 10.32.0.0/12'] }), []);
  assert.deepEqual(await findingsFor({ PendingClaims: [{ Ident: 'c1' }] }), []);
});

test('weave doctor HOST does not advise connecting to a connected host whose name has only an IPv6 address', async () => {
  const base = emptyReport();
  const Connections = [{ Address: '[2001:db8::7]:6783', State: 'established', Attrs: null }];
  const Router = { ...base.Router, Connections };
  const report = fake<ServedReport>({ ...base, Router });
  const adviceFor = async (host: string) => {
    const sources = {
      ...HEALTHY,
      report: async () => fromServedReport(report),
      resolve: async () => ['2001:db8::7'],
    };
    const findings = await runDoctorChecks(sources, host, true);
    return findings.find(({ subject }) => subject === `host ${host}`)?.fix;
  };
  assert.equal(await adviceFor('six.example'), null);
  assert.equal(await adviceFor('2001:db8::7'), null);
  assert.deepEqual(await adviceFor('2001:db8::8'), {
    text: "if it belongs to this network, run 'weave connect 2001:db8::8'",
    command: null,
  });
});

test('weave doctor HOST recognises a dual-stack host that is connected over IPv6', async () => {
  const base = emptyReport();
  const Connections = [{ Address: '[2001:db8::7]:6783', State: 'established', Attrs: null }];
  const Router = { ...base.Router, Connections };
  const report = async () => fromServedReport({ ...base, Router });
  const resolve = async () => ['192.0.2.7', '2001:db8::7'];
  const findings = await runDoctorChecks({ ...HEALTHY, report, resolve }, 'both.example', true);
  assert.equal(findings.find(({ subject }) => subject === 'host both.example')?.fix, null);
});

test('a router that does not respond is a fault with advice, not a skipped check', async () => {
  const { code, fix } = await problemIn({
    report: () => Promise.reject(new RouterUnreachableError('timeout', ['/run/weave/weave.sock'])),
  });
  assert.equal(code, 'self-test-failed');
  assert.match(fix?.text ?? '', /^if this persists, find its process/);
});

test('weave doctor says that the network depends on one host only if a second could end that', async () => {
  /** Each connection is written as `FROM TO DIALLED_IP`. */
  const check = async (...connections: string[]): Promise<string> => {
    const base = syntheticReport(1);
    const Peers = connections.map((text) => {
      const [from = '', to = '', ip] = text.split(' ');
      const link = {
        Name: to,
        NickName: to,
        Address: `${ip}:6783`,
        Outbound: true,
        Established: true,
      };
      return {
        ...(base.Router.Peers?.[0] ?? assert.fail()),
        Name: from,
        NickName: from,
        Connections: [link],
      };
    });
    const report = async () => fromServedReport({ ...base, Router: { ...base.Router, Peers } });
    const findings = await runDoctorChecks({ ...HEALTHY, report }, null, true);
    const found = findings.filter(({ subject }) => subject.includes('redundancy'));
    return found.map(({ severity, message, fix }) => `${severity} ${message}; ${fix?.text}`).join();
  };
  const homes = ['home one 203.0.113.1', 'nas one 203.0.113.1', 'nas home 192.168.1.2'];
  const second = 'two one 10.128.0.1';
  assert.equal(await check(...homes), '');
  assert.equal(await check(second), '');
  assert.equal(await check('one home 203.0.113.9', 'nas home 192.168.1.2'), '');
  assert.match(
    await check(...homes, second),
    /^warning .*one host, one,.*if two .*weave connect \$address' on home,/,
  );
  assert.equal(await check(...homes, second, 'home two 203.0.113.2'), '');
});

test('on a Kubernetes node, a closed port is a warning only if the cluster needs it', async () => {
  const refusal = { isReply: false, chain: 'ip filter INPUT', rule: null, isRouted: true };
  const sources: Partial<DoctorDataSources> = {
    hasDefaultRoute: () => false,
    listeningPorts: () => [22, 6443, 6782, 10_250],
    attachments: async () => [
      fake<WorkloadAttachmentInfo>({ target: EXPOSE_PSEUDO_CONTAINER_ID, cidrs: ['10.32.0.1/12'] }),
    ],
    probeFirewall: async (packets) => packets.map(() => ({ refusal, source: null })),
  };
  assert.equal((await problemsIn(sources)).length, 4);
  const report = async () =>
    fromServedReport({
      ...emptyReport(),
      WeaveNet: { connections: [], podNetwork: { role: 'only' } },
    });
  const results = await runDoctorChecks({ ...HEALTHY, ...sources, report }, null, true);
  assert.deepEqual(
    results
      .filter(({ subject }) => subject.startsWith('services'))
      .map(({ severity, message }) => `${severity} ${message.match(/\d+/g)}`),
    ['warning 6443', 'warning 10250', 'ok 22,6782'],
  );
});

test('without a router, weave doctor checks the configured port', async () => {
  const stopped = { report: async () => null, configuredPort: () => 7000 };
  const taken = await problemIn({ ...stopped, isPortInUse: (port) => port === 7000 });
  assert.match(`${taken.message} ${taken.fix?.text}`, /using port 7000 .*sport = :7000'/);
  const free = await problemIn({ ...stopped, isPortInUse: (port) => port === 6783 });
  assert.equal(free.message, 'no router is running on this host');
  const probed: string[] = [];
  const probePeer = async (peer: string) => {
    probed.push(peer);
    return null;
  };
  await problemsIn({ ...stopped, probePeer }, 'h2');
  assert.deepEqual(probed, ['h2:7000']);
});

test('weave doctor counts a slow host as connected, and an absent host once', async () => {
  const base = withConnection('tcp-etimedout');
  const [self = assert.fail()] = base.Router.Peers ?? [];
  const [slow, absent] = ['82:00:00:00:01:01', '82:00:00:00:01:02'];
  const link = { Address: '192.0.2.6:6783', Outbound: true, State: 'established', Info: '' };
  // After a power cut, the router doesn't know that the dead address belongs to the absent host.
  const report = fake<ServedReport>({
    ...base,
    Router: {
      ...base.Router,
      Peers: [self, { ...self, Name: slow, NickName: 'slow' }],
      Connections: [...(base.Router.Connections ?? []), link],
    },
    WeaveNet: {
      connections: [
        ...(base.WeaveNet?.connections ?? []),
        { peer: slow, roundTrip: { roundTripMs: 900 } },
      ],
      ipam: { owners: [{ peer: absent, nickname: 'absent', reachable: false, unreachableMs: 0 }] },
    },
  });
  const findings = await runDoctorChecks(
    { ...HEALTHY, report: async () => fromServedReport(report) },
    null,
    true,
  );
  assert.equal(
    findings.find(({ subject }) => subject === 'hosts')?.message,
    '1 of 2 other hosts are connected',
  );
});
