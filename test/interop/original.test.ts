/**
 * Tests meshes that mix v3 peers and legacy peers. Requires the Weave Net 2 `weaver` binary:
 *
 *   WEAVE_REAL_ROUTER=/path/to/weaver npm test -- interop
 *
 *   w1 ── [h1] ─┐
 *   w2 ── [h2] ─┼── switch            router versions and reachability vary by test
 *   w3 ── [h3] ─┘
 *
 * @tools ethtool iptables tcpdump
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, waitFullMesh } from '../support/e2e.ts';
import { type Host, ownRouter, type RouterKind, type RouterOptions } from '../support/lab/host.ts';
import type { Lab } from '../support/lab/lab.ts';
import { legacyRouter, REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { dataPlaneOf, transfer } from '../support/traffic/transfers.ts';
import type { GroupsResult } from '../support/traffic/udp-groups.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const v3 = ownRouter;
const legacy = legacyRouter(binary);
const TOOLS = ['ethtool', 'iptables', 'tcpdump'];
const WORKLOAD_MTU = 1376;
const MEBIBYTE = 1024 ** 2;
const SETTLE_MS = 20_000;

function interop(name: string, body: (lab: Lab) => Promise<void>): void {
  e2e(name, TOOLS, async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    await body(lab);
  });
}

const kindName = (kind: RouterKind): string => (kind === v3 ? 'v3' : 'legacy');

interface Scenario {
  readonly password: string | null;
  /**
   * The highest protocol version that v3 peers offer. Below 3, they send the same messages as Weave
   * Net 2.
   */
  readonly version: number;
  /** Indexes of two hosts that cannot reach each other directly. */
  readonly apart?: readonly [number, number];
}

/**
 * Returns a host's router options for the scenario. Only v3 routers can limit the protocol version.
 */
function optionsFor(host: Host, scenario: Scenario): RouterOptions {
  const { password, version } = scenario;
  const own = ['--max-protocol-version', `${version}`];
  return { args: host.kind === v3 ? own : [], ...(password === null ? {} : { password }) };
}

/** Starts the routers in order. Each router dials the reachable routers that started before it. */
async function startAll(
  lab: Lab,
  kinds: readonly RouterKind[],
  scenario: Scenario,
): Promise<{ hosts: Host[]; workloads: Workload[] }> {
  const { hosts } = switchedHosts(lab, kinds.length, { kinds });
  const apart = scenario.apart?.map((index) => hosts[index] as Host) ?? [];
  if (apart.length === 2) {
    apart[0]?.block(apart[1] as Host);
    apart[1]?.block(apart[0] as Host);
  }
  const seesEachOther = (a: Host, b: Host): boolean => !(apart.includes(a) && apart.includes(b));
  for (const [index, host] of hosts.entries()) {
    const before = hosts.slice(0, index).filter((other) => seesEachOther(host, other));
    const options = optionsFor(host, scenario);
    await host.startRouter({ ...options, peers: before.map(({ address }) => address) });
  }
  for (const host of hosts) {
    for (const other of hosts) {
      if (other !== host && seesEachOther(host, other)) await host.waitEstablished(other);
    }
  }
  const workloads = hosts.map((host, index) =>
    Workload.plug(host, `w${index + 1}`, `10.40.0.${index + 1}/16`, WORKLOAD_MTU),
  );
  return { hosts, workloads };
}

/**
 * Asserts that pings of several sizes, batched UDP and a TCP stream arrive intact in both
 * directions.
 */
async function assertCarries(a: Workload, b: Workload): Promise<void> {
  await waitFor(`answer of ${b.label} to ${a.label}`, SETTLE_MS, () => a.reaches(b.address));
  await waitFor(`answer of ${a.label} to ${b.label}`, SETTLE_MS, () => b.reaches(a.address));
  for (const [from, to] of [[a, b] as const, [b, a] as const]) {
    for (const payloadBytes of [56, WORKLOAD_MTU - 28, 4000]) {
      const result = await from.ping(to.address, { count: 5, payloadBytes });
      // ping sends extra requests when a reply is late, so there may be more than five replies.
      assert.ok(result.received >= 5, `${payloadBytes} bytes: ${result.output}`);
      assert.doesNotMatch(result.output, /DUP/);
    }
    const echo = to.agent('echo', '5001');
    const groups = await from.agentResult<GroupsResult>(60_000, 'groups', to.address, '5001');
    assert.equal(groups.changed + groups.misplaced, 0);
    echo.kill('SIGKILL');
    await echo.ended;
    type Stream = { sha256: string };
    const receiving = to.agentResult<Stream>(60_000, 'receive', '5000');
    const args = [to.address, '5000', `${16 * MEBIBYTE}`];
    const sent = await from.agentResult<Stream>(60_000, 'send', ...args);
    assert.equal((await receiving).sha256, sent.sha256);
  }
}

for (const password of [PASSWORD, null]) {
  for (const version of [3, 2]) {
    const with_ = `${password === null ? 'no password' : 'password'}, protocol ${version}`;
    for (const kinds of [[v3, legacy] as const, [legacy, v3] as const]) {
      const who = `${kindName(kinds[1])} dials ${kindName(kinds[0])}`;
      interop(`traffic flows between two peers (${who}, ${with_})`, async (lab) => {
        const { hosts, workloads } = await startAll(lab, kinds, { password, version });
        const [h1, h2] = hosts as [Host, Host];
        for (const [host, other] of [[h1, h2] as const, [h2, h1] as const]) {
          const connection = await host.waitEstablished(other);
          assert.equal(connection.Attrs?.name, 'sleeve');
          assert.equal(connection.Attrs?.encrypted ?? false, password !== null);
        }
        const own = await (h1.kind === v3 ? h1 : h2).report();
        assert.equal(own.WeaveNet?.connections[0]?.protocolVersion, Math.min(version, 2));
        await assertCarries(workloads[0] as Workload, workloads[1] as Workload);
        for (const host of hosts) assert.ok(host.router?.running());
      });
    }
  }
}

const chains: readonly (readonly [string, readonly RouterKind[]])[] = [
  ['a legacy peer relays between two v3 peers', [v3, legacy, v3]],
  ['a v3 peer relays between two legacy peers', [legacy, v3, legacy]],
  ['a v3 peer relays between a v3 peer and a legacy peer', [v3, v3, legacy]],
  ['a legacy peer relays between a legacy peer and a v3 peer', [legacy, legacy, v3]],
];
for (const [name, kinds] of chains) {
  for (const [password, version] of [[PASSWORD, 3] as const, [null, 2] as const]) {
    interop(`${name} (${password === null ? 'unencrypted' : 'encrypted'})`, async (lab) => {
      const scenario = { password, version, apart: [0, 2] as const };
      const { hosts, workloads } = await startAll(lab, kinds, scenario);
      const [w1, w2, w3] = workloads as [Workload, Workload, Workload];
      await assertCarries(w1, w3);
      await assertCarries(w1, w2);
      for (const host of hosts) assert.equal((await host.report()).Router.Peers?.length, 3);
    });
  }
}

/** Asserts that several concurrent TCP streams in both directions arrive intact. */
async function assertCarriesFlows(a: Workload, b: Workload): Promise<void> {
  const streams = Array.from({ length: 6 }, async (_, index) => {
    const [from, to] = index % 2 === 0 ? [a, b] : [b, a];
    const options = { port: `${5100 + index}`, bytes: 8 * MEBIBYTE, limitMs: 120_000 };
    const { sent, received } = await transfer(from, to, options);
    assert.deepEqual(received, { bytes: sent.bytes, sha256: sent.sha256 });
  });
  await Promise.all(streams);
}

for (const password of [PASSWORD, null]) {
  for (const kinds of [
    [v3, legacy],
    [v3, legacy, v3],
  ] as const) {
    const names = kinds.map(kindName).join(', ');
    const with_ = password === null ? 'unencrypted' : 'encrypted';
    interop(`concurrent TCP streams arrive intact (${names}, ${with_})`, async (lab) => {
      const apart = kinds.length === 3 ? { apart: [0, 2] as const } : {};
      const scenario = { password, version: 3, ...apart };
      const { hosts, workloads } = await startAll(lab, kinds, scenario);
      const first = workloads[0] as Workload;
      const last = workloads.at(-1) as Workload;
      await assertCarries(first, last);
      await assertCarriesFlows(first, last);
      for (const host of hosts.filter(({ kind }) => kind === v3)) {
        const { drops } = await dataPlaneOf(host);
        assert.deepEqual([drops['forged'], drops['replayed']], [0, 0]);
      }
    });
  }
}

async function checkBroadcasts(lab: Lab, password: string | null): Promise<void> {
  const kinds = [v3, legacy, v3];
  const { hosts, workloads } = await startAll(lab, kinds, { password, version: 3 });
  await waitFullMesh(hosts);
  const [h1, , h3] = hosts as [Host, Host, Host];
  // Without encryption, the v3 peers use fastdp between themselves and sleeve to the legacy peer.
  if (password === null)
    await Promise.all([h1.waitOverlay(h3, 'fastdp'), h3.waitOverlay(h1, 'fastdp')]);
  const [w1, w2, w3] = workloads as [Workload, Workload, Workload];
  for (const [a, b] of [[w1, w2] as const, [w1, w3] as const, [w2, w3] as const]) {
    await waitFor('answer', SETTLE_MS, () => a.reaches(b.address));
  }
  const count = (workloads.length - 1) * 20;
  const listening = await Promise.all(workloads.map((w) => w.collect(5001, { count })));
  await Promise.all(
    workloads.map((w) => w.agentResult(120_000, 'scatter', '10.40.255.255', '5001', '20', w.label)),
  );
  const collected = await Promise.all(listening.map((result) => result()));
  for (const [index, payloads] of collected.entries()) {
    const senders = workloads.filter((_, other) => other !== index);
    const wanted = senders.flatMap(({ label }) =>
      Array.from({ length: 20 }, (_, n) => `${label}-${n}`),
    );
    for (const payload of wanted) assert.equal(payloads[payload], 1, payload);
  }
}

interop('each broadcast arrives exactly once in an encrypted mixed-version mesh', (lab) =>
  checkBroadcasts(lab, PASSWORD),
);

interop('each broadcast arrives exactly once in an unencrypted mixed-version mesh', (lab) =>
  checkBroadcasts(lab, null),
);

interop('RTT and loss to a legacy peer are measured using its control replies', async (lab) => {
  const { hosts } = await startAll(lab, [legacy, v3], { password: PASSWORD, version: 3 });
  const h2 = hosts[1] as Host;
  const measured = await waitFor('measurement', SETTLE_MS, async () => {
    const roundTrip = (await h2.report()).WeaveNet?.connections[0]?.roundTrip;
    return (roundTrip?.probes ?? 0) > 3 ? roundTrip : undefined;
  });
  assert.equal(measured?.answersByDatagram, false);
  assert.equal(measured?.lost, 0);
  assert.match(await h2.weaveOk('ping', 'host1', '--count=2', '--interval=0.1'), / 0 % loss/);
  assert.match(await h2.weaveOk('ping', 'host1', '--sweep'), /All packet sizes/);
});

interop('traffic to a legacy peer in a trusted subnet is unencrypted', async (lab) => {
  const { hosts } = switchedHosts(lab, 2, { kinds: [legacy, v3] });
  const [h1, h2] = hosts as [Host, Host];
  const trusting = { password: PASSWORD, args: ['--trusted-subnets', '198.51.100.0/24'] };
  await h1.startRouter(trusting);
  await h2.startRouter({ ...trusting, peers: [h1.address] });
  for (const [host, other] of [[h1, h2] as const, [h2, h1] as const]) {
    assert.match((await host.waitEstablished(other)).Info, /^unencrypted/);
  }
  const workloads = hosts.map((host, index) =>
    Workload.plug(host, `w${index + 1}`, `10.40.0.${index + 1}/16`, WORKLOAD_MTU),
  );
  await assertCarries(workloads[0] as Workload, workloads[1] as Workload);
});

/**
 * A long password with quotes, non-ASCII characters and a trailing newline, as found in Kubernetes
 * Secrets created from a file.
 */
const UNUSUAL_PASSWORD = ` "schlüssel" $x 密码 ${'x'.repeat(10_000)}\n`;

for (const kinds of [[v3, legacy] as const, [legacy, v3] as const]) {
  interop(`a ${kindName(kinds[1])} peer connects only with the exact password`, async (lab) => {
    const { hosts } = switchedHosts(lab, 2, { kinds });
    const [h1, h2] = hosts as [Host, Host];
    // A v3 router takes such a password only together with a peer. This one is never reached.
    await h1.startRouter({ password: UNUSUAL_PASSWORD, peers: [`${h2.address}:9`] });
    await h2.startRouter({ password: UNUSUAL_PASSWORD.trim(), peers: [h1.address] });
    await waitFor('reason', SETTLE_MS, async () =>
      (await h2.connections()).some(({ Info }) => Info.includes('Unable to decrypt TCP msg')),
    );
    await h2.stopRouter();
    await h2.startRouter({ password: UNUSUAL_PASSWORD, peers: [h1.address] });
    await h1.waitEstablished(h2);
  });
}

interop(
  'a network with a generated password accepts a legacy peer only on request',
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2, { kinds: [legacy, v3] }).hosts as [Host, Host];
    const password = `weave3-${'A'.repeat(64)}`;
    await h1.startRouter({ password });
    await h2.startRouter({ password, peers: [h1.address] });
    await waitFor('reason', SETTLE_MS, async () =>
      (await h2.connections()).some(({ Info }) => Info.includes('--min-protocol-version=2')),
    );
    await h2.stopRouter();
    await h2.startRouter({ password, args: ['--min-protocol-version=2'], peers: [h1.address] });
    await h2.waitEstablished(h1);
  },
);

interop('--min-protocol-version 3 refuses a legacy peer and reports the reason', async (lab) => {
  const { hosts } = switchedHosts(lab, 2, { kinds: [legacy, v3] });
  const [h1, h2] = hosts as [Host, Host];
  await h1.startRouter({ password: PASSWORD });
  const args = ['--min-protocol-version', '3'];
  await h2.startRouter({ password: PASSWORD, args, peers: [h1.address] });
  await waitFor('reason', SETTLE_MS, async () =>
    (await h2.connections()).some(({ Info }) => Info.includes('is incompatible with ours [3,3]')),
  );
});

interop(
  'traffic resumes after either the legacy or the v3 peer is killed and restarted',
  async (lab) => {
    const scenario = { password: PASSWORD, version: 3 };
    const { hosts, workloads } = await startAll(lab, [legacy, v3], scenario);
    const [h1, h2] = hosts as [Host, Host];
    const [w1, w2] = workloads as [Workload, Workload];
    await waitFor('first answer', SETTLE_MS, () => w1.reaches(w2.address));
    for (const [killed, peers] of [[h2, [h1.address]] as const, [h1, [h2.address]] as const]) {
      await killed.stopRouter('SIGKILL');
      await killed.startRouter({ password: PASSWORD, peers });
      await waitFor('answer after the restart', SETTLE_MS, () => w1.reaches(w2.address));
    }
  },
);

interop(
  'an unencrypted network can be rolled back to Weave Net 2 one host at a time',
  async (lab) => {
    const replaced = new Set<string>();
    const current = (host: Host): RouterKind => (replaced.has(host.name) ? legacy : v3);
    const kind: RouterKind = {
      argv: (host, options) => current(host).argv(host, options),
      env: (host, options) => current(host).env(host, options),
    };
    const scenario = { password: null, version: 3 };
    const { hosts, workloads } = await startAll(lab, [kind, kind], scenario);
    const [h1, h2] = hosts as [Host, Host];
    const [w1, w2] = workloads as [Workload, Workload];
    await Promise.all([h1.waitOverlay(h2, 'fastdp'), h2.waitOverlay(h1, 'fastdp')]);
    for (const [host, other] of [[h1, h2] as const, [h2, h1] as const]) {
      await host.stopRouter();
      replaced.add(host.name);
      await host.startRouter({ peers: [other.address] });
      await Promise.all([host.waitEstablished(other), other.waitEstablished(host)]);
      await assertCarries(w1, w2);
    }
  },
);
