/** Tests the router's readiness and liveness checks. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import type {
  ConnectionStatus,
  PeerStatus,
  ReportedConnectionState,
} from '../../../../mesh/status/mesh-status-types.ts';
import type { HealthSources } from '../../../../router/report/health-probe-handler.ts';
import { HealthProbeHandler } from '../../../../router/report/health-probe-handler.ts';
import { fake, testContext } from '../../../support/context.ts';

const SELF = parsePeerName('7a:00:00:00:00:01');
const OTHER = parsePeerName('7a:00:00:00:00:02');

interface Scenario {
  started?: boolean;
  peers?: readonly PeerName[];
  states?: readonly ReportedConnectionState[];
  loopAgeMs?: number;
  /** The last error code reported for every connection. */
  error?: string;
  comesThrough?: boolean;
  policyProblem?: string;
  addressFault?: string;
  socketFault?: string;
}

function readiness(scenario: Scenario): {
  readonly subject: HealthProbeHandler;
  readonly probes: () => number;
} {
  let probes = 0;
  const peers = (scenario.peers ?? [SELF]).map((name) => fake<PeerStatus>({ name }));
  const lastError = scenario.error === undefined ? null : { code: scenario.error, text: 'x' };
  const connections = (scenario.states ?? []).map(
    (state) =>
      ({ state, outbound: true, address: '192.0.2.2:6783', lastError }) as ConnectionStatus,
  );
  const context = testContext({
    isReady: () => scenario.started ?? true,
    runner: { status: () => ({ name: SELF, peers, connections }) },
    ipam: { client: { localConflicts: () => ({ conflict: scenario.addressFault ?? null }) } },
  });
  const sources = fake<HealthSources>({
    policies: { fault: () => scenario.policyProblem ?? null },
    api: { socketError: () => scenario.socketFault ?? null },
    dataPlane: {
      sleeve: { loopAgeMs: () => scenario.loopAgeMs ?? 3 },
      probeTapDevice: async () => {
        probes += 1;
        return scenario.comesThrough ?? true;
      },
    },
  });
  const subject = new HealthProbeHandler(context, sources);
  return { subject, probes: () => probes };
}

const isReady = async (scenario: Scenario): Promise<boolean> =>
  (await readiness(scenario).subject.checkReadiness()).ok;

test('a router with configured peers is ready only once it has an established connection', async () => {
  const peers = [SELF, OTHER];
  assert.equal(await isReady({ peers, states: ['established'] }), true);
  assert.equal(await isReady({ peers, states: ['pending'] }), false);
  assert.equal(await isReady({ peers, states: ['failed', 'established'] }), true);
  assert.equal(await isReady({ peers, states: [] }), false);
  // The peer is not in the topology yet, but a connection attempt is in progress.
  for (const state of ['waiting', 'connecting', 'pending'] as const) {
    assert.equal(await isReady({ states: [state] }), false, state);
  }
});

test('a check that does not await peers ignores their silence, but not their refusal', async () => {
  const check = async (scenario: Scenario) =>
    (await readiness(scenario).subject.checkReadiness(false)).ok;
  assert.equal(await check({ peers: [SELF, OTHER], states: ['pending', 'connecting'] }), true);
  assert.equal(await check({ states: ['connecting', 'failed'], error: 'wrong-password' }), false);
  assert.equal(await check({ states: ['connecting'], comesThrough: false }), false);
});

test('the router is not ready while network policies cannot be enforced', async () => {
  const peers = [SELF, OTHER];
  const policyProblem = 'br_netfilter is not loaded';
  assert.equal(await isReady({ peers, states: ['established'], policyProblem }), false);
});

test('the router is not ready if addresses conflict or its API socket was deleted', async () => {
  const socketFault = 'the socket /run/weave/weave.sock was deleted';
  const hidden = readiness({ states: ['established'], socketFault });
  assert.deepEqual(await hidden.subject.checkReadiness(), { ok: false, text: socketFault });
  const addressFault = 'addresses conflict with host2: 10.32.0.1 in use twice';
  const { subject } = readiness({ states: ['established'], addressFault });
  assert.deepEqual(await subject.checkReadiness(), {
    ok: false,
    text: addressFault,
    isCauseReportedElsewhere: true,
  });
  assert.deepEqual(
    subject.checkLocalReadiness(),
    { ok: true, text: 'ok' },
    'the fault may not be local',
  );
});

test('a router with no reachable peers is ready if its data plane can forward a test frame', async () => {
  assert.equal(await isReady({}), true);
  assert.equal(await isReady({ comesThrough: false }), false);
  assert.equal(await isReady({ states: ['failed', 'retrying'] }), true);
  assert.equal(await isReady({ states: ['retrying'], error: 'tcp-econnrefused' }), true);
  const { subject, probes } = readiness({});
  await Promise.all([subject.checkReadiness(), subject.checkReadiness(), subject.checkReadiness()]);
  assert.equal(probes(), 1);
  await subject.checkReadiness();
  assert.equal(probes(), 2);
});

test('the router is not ready if its peers reject its password or have removed it from the network', async () => {
  for (const error of ['wrong-password', 'password-only-remote', 'password-only-local']) {
    const { ok, text } = await readiness({ states: ['retrying'], error }).subject.checkReadiness();
    assert.deepEqual(
      [ok, /connect to 192\.0\.2\.2:6783: the peer has (a|no) [a-z ]*password/.test(text)],
      [false, true],
    );
    assert.equal(await isReady({ states: ['established'], error }), true);
  }
  const { text } = await readiness({
    states: ['retrying'],
    error: 'removed',
  }).subject.checkReadiness();
  assert.equal(text, 'a peer says that this host was removed from the network');
});

test('the router is not ready while it is starting or its data plane is hung', async () => {
  assert.equal(await isReady({ started: false, states: ['established'] }), false);
  assert.equal(await isReady({ loopAgeMs: 11_000, states: ['established'] }), false);
  assert.equal(readiness({ started: false }).subject.checkLiveness().ok, true);
  const hung = readiness({ loopAgeMs: 12_000 }).subject.checkLiveness();
  assert.deepEqual(hung, { ok: false, text: 'the data plane has not responded for 12 s' });
  assert.equal(
    readiness({ loopAgeMs: Number.POSITIVE_INFINITY }).subject.checkLiveness().ok,
    false,
  );
});
