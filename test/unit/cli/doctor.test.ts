/** Tests that `weave doctor` reports each fault together with its fix. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { describeFault, FAULT_CODES } from '../../../api/faults.js';
import { createFaultFinding, type DiagnosticFinding } from '../../../api/findings.js';
import type { RouterStatusReport } from '../../../api/report.js';
import { runDoctorChecks } from '../../../cli/doctor/checks.js';
import type { DoctorDataSources } from '../../../cli/doctor/sources.js';
import { CliCommandError } from '../../../cli/exit.js';
import { emptyReport } from '../../support/fakes/reporter.js';
import { runOk } from '../../support/shell.js';
import { fixture } from './fixture.js';

const ROUTER = { IPAM: {}, DNS: { Domain: 'weave.local.', Address: '10.2.1.1:53' } };

const HEALTHY: DoctorDataSources = {
  hasTun: () => true,
  lastExitReason: () => null,
  bridge: () => ({ exists: true, isUp: true, mtu: 1376 }),
  isMeshPortInUse: () => false,
  disabledForwardingSysctl: () => null,
  hasDefaultRoute: () => true,
  hasStrictRpFilter: () => false,
  listeningPorts: () => [],
  hasUfw: () => false,
  report: async () => ({ ...emptyReport(), ...ROUTER }) as unknown as RouterStatusReport,
  notReadyReason: async () => null,
  allocator: async () => [],
  vmPorts: async () => [],
  routes: async () => [],
  attachments: async () => [],
  exposures: async () => [],
  probeFirewall: async () => [],
  probeRuleTargets: async () => [],
  askName: async () => [],
  resolve: async () => null,
  probePeer: async () => null,
  leftovers: () => [],
};

const WITH_RULES = {
  ...emptyReport(),
  WeaveNet: { Warnings: [], Connections: [], Rules: { Rules: ['web -> db'] } },
} as unknown as RouterStatusReport;

/** Returns a report with a single connection in the given state. */
function withConnection(
  code: string,
  State = 'failed',
  reason: string | null = null,
): RouterStatusReport {
  const base = emptyReport();
  const Address = '192.0.2.7:6783';
  const connection = { Address, Outbound: true, State, Info: 'as in the status', Attrs: null };
  const extra = {
    Address,
    Overlay: null,
    OverlayReason: reason,
    ErrorCode: code,
    ProtocolVersion: null,
  };
  return {
    ...base,
    Router: { ...base.Router, Connections: [connection] },
    WeaveNet: { Warnings: [], Connections: [extra] } as unknown as NonNullable<
      RouterStatusReport['WeaveNet']
    >,
  };
}

async function problemsIn(sources: Partial<DoctorDataSources>, peer: string | null = null) {
  const findings = await runDoctorChecks({ ...HEALTHY, ...sources }, peer, true);
  return findings.filter(({ state }) => state !== 'ok');
}

/** Returns the only finding that is not OK, and fails unless there is exactly one. */
async function problemIn(
  sources: Partial<DoctorDataSources>,
  peer: string | null = null,
): Promise<DiagnosticFinding> {
  const problems = await problemsIn(sources, peer);
  assert.equal(problems.length, 1, JSON.stringify(problems));
  return problems[0] as DiagnosticFinding;
}

test('weave doctor reports a duplicate address once, with a fix', async () => {
  const text = '10.32.0.1 is in use twice: here by c1, and at host2 by d1';
  const fix = 'detach one of the two';
  const conflict = 'addresses conflict with host2: 10.32.0.1 in use twice';
  const WeaveNet = { Warnings: [`${text}; ${fix}`], Ipam: { Summary: `${conflict} - see` } };
  const report = { ...emptyReport(), ...ROUTER, WeaveNet } as unknown as RouterStatusReport;
  const problem = await problemIn({
    report: async () => report,
    notReadyReason: async () => `${conflict}\n`,
    allocator: async () => [{ ...createFaultFinding('addresses', text), fix }],
  });
  assert.deepEqual([problem.subject, problem.fix], ['addresses', fix]);
});

test('weave doctor finds no faults on a healthy host', async () => {
  assert.deepEqual(await problemsIn({}, '192.0.2.9'), []);
});

test('weave doctor marks a check as unknown when its data source fails', async () => {
  const refusal = { isReply: false, chain: null, rule: null, isRouted: true };
  const scenarios: readonly Partial<DoctorDataSources>[] = [
    {},
    { report: async () => null },
    { report: async () => WITH_RULES },
    {
      report: async () =>
        ({
          ...emptyReport(),
          WeaveNet: { Warnings: [], Connections: [], ExternalPorts: ['tap1'] },
        }) as unknown as RouterStatusReport,
    },
    {
      attachments: async () => [
        { target: 'weave:expose', container: null, mac: '', cidrs: ['10.2.1.1/24'] },
      ],
    },
    // The firewall type is only checked when a packet is rejected.
    {
      report: async () => withConnection('tcp-etimedout'),
      probeFirewall: async (packets) => packets.map(() => ({ refusal, source: null })),
    },
    {
      report: async () => withConnection('tcp-etimedout'),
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
    const unknownFindings = found.flat().filter(({ state }) => state === 'unknown');
    assert.match(unknownFindings[0]?.text ?? name, /^not checked: \w+ is not permitted$/);
  }
});

test('weave doctor does not call a rule target closed if its probe cannot be traced', async () => {
  const probe = { target: 'db', from: '10.32.0.9', to: '10.32.0.2', port: 9 };
  const { state, text } = await problemIn({
    report: async () => WITH_RULES,
    probeRuleTargets: async () => [{ ...probe, outcome: 'unknown' }],
  });
  assert.equal(state, 'unknown');
  assert.match(text, /could not determine whether the kernel dropped the test packets sent to db/);
});

test('weave doctor reports local faults such as a missing TUN device or a stopped router', async () => {
  assert.equal((await problemIn({ hasTun: () => false })).fix, 'modprobe tun');
  const down = { exists: true, isUp: false, mtu: 1376 };
  assert.match((await problemIn({ bridge: () => down })).text, /down; the router will repair it/);
  const none = { report: async () => null };
  const stopped = await problemIn({ ...none, lastExitReason: () => 'no space left' });
  assert.match(stopped.text, /no router is running on this host; .* no space left/);
  assert.equal(stopped.fix, 'weave launch');
  const taken = await problemIn({ ...none, isMeshPortInUse: () => true });
  assert.match(
    `${taken.text} -> ${taken.fix}`,
    /another program is using port 6783 -> find the process with 'ss -lntup/,
  );
  const silent = new CliCommandError(7, 'no answer from the DNS server');
  assert.match((await problemIn({ askName: () => Promise.reject(silent) })).text, /: no answer/);
});

test('weave doctor explains how to enable IP forwarding, but does not report disabled forwarding as a fault', async () => {
  const findings = await runDoctorChecks(
    { ...HEALTHY, disabledForwardingSysctl: () => 'net.ipv4.ip_forward' },
    ...([null, true] as const),
  );
  const [finding] = findings.filter(({ subject }) => subject === 'forwarding');
  assert.deepEqual(
    [finding?.state, finding?.fix],
    ['ok', 'sysctl -w net.ipv4.ip_forward=1 | tee -a /etc/sysctl.d/90-forwarding.conf'],
  );
});

test('weave doctor reports packet loss and a path MTU below the bridge MTU', async () => {
  const base = withConnection('', 'established');
  const [connection] = base.Router.Connections ?? [];
  const withPath = (mtu: number, LossPercent: number): Partial<DoctorDataSources> => ({
    report: async () =>
      ({
        ...base,
        Router: { ...base.Router, Connections: [{ ...connection, Attrs: { mtu } }] },
        WeaveNet: { Warnings: [], Connections: [{ RoundTrip: { LossPercent, Probes: 30 } }] },
      }) as unknown as RouterStatusReport,
  });
  assert.deepEqual(await problemsIn(withPath(1412, 1)), []);
  const lossy = await problemIn(withPath(1412, 12));
  assert.match(
    `${lossy.text} -> ${lossy.fix}`,
    /12 % packet loss.*weave ping 192\.0\.2\.7 --sweep/,
  );
  assert.equal((await problemIn(withPath(1312, 0))).fix, 'weave launch --take-over --mtu=1312');
  // A lower MTU would disable IPv6 on the bridge.
  assert.equal((await problemIn(withPath(1192, 0))).fix, 'weave launch --take-over --mtu=1280');
});

test('weave doctor reports only the root cause when the host cannot reach any peer', async () => {
  for (const [code, text] of [
    ['wrong-password', 'the peer has a different password'],
    ['removed', 'a peer says that this host was removed from the network'],
  ] as const) {
    const problem = await problemIn({
      report: async () => withConnection(code),
      notReadyReason: async () => 'the passwords differ',
      allocator: async () => [createFaultFinding('addresses', 'no host is in reach')],
    });
    assert.equal(problem.text, text);
    assert.match(problem.fix ?? '', /^run 'weave join-token' on/);
  }
});

test('weave doctor explains connection errors for both known peers and a host given as an argument', async () => {
  assert.equal(
    (await problemIn({ report: async () => withConnection('something-new') })).text,
    'as in the status',
  );
  const silent = await problemIn({ report: async () => withConnection('', 'pending', 'no echo') });
  assert.match(`${silent.text} ${silent.fix}`, /get through \(no echo\) open UDP port 6783/);
  const named = await problemIn({ probePeer: async () => 'tcp-etimedout' }, '192.0.2.9:7000');
  assert.match(`${named.text} ${named.fix}`, /^connection timed out .*'ufw allow 7000\/tcp'/);
});

test('weave doctor HOST tests the router port of that host and uses the resolved IP address in its advice', async () => {
  const base = emptyReport();
  const WeaveNet = { Warnings: [], Connections: [], Hosts: [{ Address: '10.32.0.2' }] };
  const report = {
    ...base,
    Router: { ...base.Router, Port: 7000 },
    WeaveNet,
  } as unknown as RouterStatusReport;
  const dialled: string[] = [];
  const sources: Partial<DoctorDataSources> = {
    report: async () => report,
    resolve: async (name) => (name === 'member' ? '10.32.0.2' : '192.0.2.9'),
    probePeer: async (peer) => {
      dialled.push(peer);
      return 'tcp-ehostunreach';
    },
  };
  assert.deepEqual(await problemsIn(sources, 'member'), []);
  assert.match((await problemIn(sources, 'other')).fix ?? '', /'ip route get 192\.0\.2\.9'/);
  assert.deepEqual(dialled, ['other:7000']);
});

test('weave doctor suggests restarting a stopped router with weave launch, which keeps workloads attached', async () => {
  const sources = { ...HEALTHY, report: async () => null, leftovers: () => ['interfaces: weave'] };
  const findings = await runDoctorChecks(sources, null, true);
  assert.deepEqual(
    findings.flatMap(({ fix }) => fix ?? []),
    ['weave launch'],
  );
});

test('every command that weave doctor suggests is valid shell syntax', async () => {
  const commands = FAULT_CODES.flatMap((code) =>
    (['new', 'cut off', 'connected'] as const).flatMap((standing) => {
      const fix = describeFault(code).fix('192.0.2.7', 7000, standing);
      assert.doesNotMatch(fix, /(?<!RIGHT_)HOST\b/);
      return [...fix.matchAll(/'([a-z]+ [^']*)'/g)].map(([, command = '']) => command);
    }),
  );
  const programs = new Set(commands.map((command) => command.split(' ')[0]));
  assert.deepEqual([...programs].sort(), ['ip', 'nft', 'ss', 'ufw', 'weave']);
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
  assert.match(faulty.stdout, /FAULT {4}host 192\.0\.2\.9: connection timed out\n +-> .*ufw allow/);
  const json = JSON.parse((await weave(['doctor', '--output=json'])).stdout);
  assert.equal(json.findings[0].state, 'ok');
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
    /UNKNOWN {2}bridge, packet sizes: not checked: \/sys .*\n\n1 check could not be run\.\n$/,
  );
});
