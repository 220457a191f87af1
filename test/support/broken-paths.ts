/**
 * Breaks the path between two hosts in many different ways while traffic flows, and checks that
 * traffic resumes. All hosts are dual-stack, and h3 and h4 can act as relays.
 *   w1 ── [h1] ═══ switch ═══ [h2] ── w2
 *               [h3]   [h4]
 * /
 */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import { reportDuration } from './durations.ts';
import { attachWorkloadPerHost, PASSWORD } from './e2e.ts';
import { type Host, ownRouter, type RouterKind } from './lab/host.ts';
import type { Lab } from './lab/lab.ts';
import { switchedHosts } from './lab/topologies.ts';
import type { Workload } from './lab/workload.ts';
import { PingStream, pingArguments } from './traffic/ping-stream.ts';
import { holdFor, waitFor } from './wait.ts';

const BROKEN_MS = 4_000;
const MTU = 1_500;
const HEAL_MS = 40_000;

type Hosts = readonly [Host, Host, Host, Host];

interface Fault {
  /** Applies a fault that is already present when traffic starts. */
  readonly before?: (hosts: Hosts) => void;
  /** Injects the fault. `relay` is h1's next hop towards h2. */
  readonly begin?: (hosts: Hosts, relay: Host) => void;
  /** Reverts any changes other than firewall rules, which are removed automatically. */
  readonly end?: (hosts: Hosts) => void;
  /** MTU of h2's switch port. The switch drops larger packets without sending ICMP. */
  readonly mtu?: number;
  /** Ping payload size. */
  readonly bytes?: number;
  /** Whether the path is only degraded, so that the hosts must not declare it down. */
  readonly stays?: boolean;
}

/** Drops incoming packets that match any of the nftables expressions, such as `udp dport 6783`. */
function drop(host: Host, ...what: readonly string[]): void {
  host.lab.nft(
    host.netns,
    `table inet broken {
      chain arrive {
        type filter hook prerouting priority -450;
        ${what.map((match) => `iifname eth0 ${match} drop`).join('\n')}
      }
    }`,
  );
}

const addressOf = ({ addresses }: Host, family: 4 | 6): string =>
  addresses.find((address) => address.includes(':') === (family === 6)) ?? '';

/** Returns an nftables expression that matches packets from the host. */
const from = (host: Host, family: 4 | 6): string =>
  `${family === 4 ? 'ip' : 'ip6'} saddr ${addressOf(host, family)}`;
const fromAll = (host: Host, what: string): string[] =>
  ([4, 6] as const).map((family) => `${from(host, family)} ${what}`);

function partition([h1, h2]: Hosts): void {
  h1.block(h2);
  h2.block(h1);
}

function stopUdp([h1, h2]: Hosts): void {
  drop(h1, ...fromAll(h2, 'meta l4proto udp'));
  drop(h2, ...fromAll(h1, 'meta l4proto udp'));
}

const ip = (host: Host, ...commands: readonly string[]): void => host.lab.ip(host.netns, commands);

const FAULTS: Readonly<Record<string, Fault>> = {
  'nothing from h1 arrives at h2': { begin: ([h1, h2]) => h2.block(h1) },
  'nothing from h2 arrives at h1': { begin: ([h1, h2]) => h1.block(h2) },
  'nothing passes between them': { begin: partition },
  'the session ends together with the path': {
    begin: (hosts) => {
      const [h1, h2] = hosts;
      stopUdp(hosts);
      const rules = fromAll(h1, 'meta l4proto tcp reject with tcp reset').join('\n');
      const chain = `chain refuse {\ntype filter hook input priority 0;\n${rules}\n}`;
      h2.lab.nft(h2.netns, `table inet broken {\n${chain}\n}`);
    },
  },
  'IPv4 fails, one way': { begin: ([h1, h2]) => drop(h2, from(h1, 4)) },
  'IPv6 fails, both ways': {
    begin: ([h1, h2]) => {
      drop(h1, from(h2, 6));
      drop(h2, from(h1, 6));
    },
  },
  'UDP fails, both ways': { begin: stopUdp },
  'the port of VXLAN closes': { begin: ([, h2]) => drop(h2, 'udp dport 6784') },
  'TCP fails': { begin: ([h1, h2]) => drop(h2, ...fromAll(h1, 'meta l4proto tcp')) },
  'h2 loses its IPv4 address': {
    begin: ([, h2]) => ip(h2, `addr del ${addressOf(h2, 4)}/24 dev eth0`),
    end: ([, h2]) => ip(h2, `addr add ${addressOf(h2, 4)}/24 dev eth0`),
  },
  'h1 has no route to h2': {
    begin: ([h1, h2]) =>
      ip(h1, ...h2.addresses.map((address) => `route add unreachable ${address}`)),
    end: ([h1, h2]) => ip(h1, ...h2.addresses.map((address) => `route del unreachable ${address}`)),
  },
  'long answers get lost': {
    bytes: 1_340,
    begin: ([h1, h2]) => {
      // Disable GSO, because a veth pair carries a batch of datagrams as one large packet.
      ip(h2, 'link set eth0 gso_max_segs 1');
      drop(h1, ...fromAll(h2, 'meta l4proto udp meta length > 1400'));
    },
    end: ([, h2]) => ip(h2, 'link set eth0 gso_max_segs 65535'),
  },
  'long packets get lost': { bytes: 1_300, mtu: 1_320 },
  'a third of all packets gets lost': { stays: true, begin: ([, h2]) => h2.lose(33) },
  'the relay is cut off': {
    before: stopUdp,
    begin: ([h1, h2], relay) => relay.block(h1, h2),
  },
  'the router of the relay stands still': {
    before: stopUdp,
    begin: (_hosts, relay) => relay.router?.kill('SIGSTOP'),
  },
};

export interface BrokenPathFixture {
  readonly hosts: Hosts;
  readonly workloads: readonly Workload[];
  readonly switchNetns: string;
}

/** Starts four hosts and two workloads. `relays` is the kind of router on h3 and h4. */
export async function prepareHosts(
  lab: Lab,
  relays: RouterKind = ownRouter,
): Promise<BrokenPathFixture> {
  const kinds = [ownRouter, ownRouter, relays, relays];
  const { hosts: all, switchNetns } = switchedHosts(lab, 4, { kinds, underlay: 'both' });
  const hosts = all as unknown as Hosts;
  for (const [index, host] of hosts.entries()) await startRouter(host, hosts.slice(0, index));
  await waitConnected(hosts);
  const workloads = await attachWorkloadPerHost(hosts.slice(0, 2));
  const [w1, w2] = workloads as [Workload, Workload];
  await waitFor('reply', 10_000, () => w1.reaches(w2.address));
  return { hosts, workloads, switchNetns };
}

async function startRouter(host: Host, peers: readonly Host[]): Promise<void> {
  await host.startRouter({ password: PASSWORD, peers: peers.map((peer) => addressOf(peer, 4)) });
}

/**
 * Restarts h1 and h2 to clear the history of their links. Otherwise the series of faults would
 * count as flapping, and later faults would hit a link that is already avoided.
 */
async function clearLinkHistory(hosts: Hosts): Promise<void> {
  const [h1, h2, ...relays] = hosts;
  await Promise.all([h1.stopRouter(), h2.stopRouter()]);
  for (const relay of relays) {
    await waitFor('the relay to forget both hosts', HEAL_MS, async () => {
      return (await relay.report()).Router.Peers?.length === relays.length;
    });
  }
  await startRouter(h1, relays);
  await startRouter(h2, [h1, ...relays]);
  await waitConnected(hosts);
}

async function waitConnected(hosts: Hosts): Promise<void> {
  const [h1, h2] = hosts;
  for (const host of [h1, h2]) {
    for (const other of hosts) if (other !== host) await host.waitEstablished(other, HEAL_MS);
  }
  if (h1.lab.kernelForwards) await h1.waitOverlay(h2, 'fastdp');
}

async function nextHop([h1, h2, ...relays]: Hosts): Promise<Host> {
  const { Via } =
    (await h1.report()).Router.UnicastRoutes?.find(({ Dest }) => Dest === h2.name) ?? {};
  return relays.find(({ name }) => name === Via) ?? h2;
}

const timesHeld = async (host: Host): Promise<number> =>
  (await host.report()).WeaveNet?.counters['overlay-held'] ?? 0;

const avoidsLink = async (host: Host): Promise<boolean> =>
  ((await host.report()).WeaveNet?.avoidedLinks?.length ?? 0) > 0;

async function breakPath(
  fault: Fault,
  { hosts, workloads, switchNetns }: BrokenPathFixture,
  label: string,
): Promise<number> {
  const [h1, h2] = hosts;
  const [w1, w2] = workloads as [Workload, Workload];
  const argv = [...pingArguments(w2.address), '-s', `${fault.bytes ?? 56}`];
  const setMtu = (mtu: number): void => h1.lab.ip(switchNetns, [`link set h2 mtu ${mtu}`]);
  fault.before?.(hosts);
  const stream = new PingStream(h1.lab.start(w1.netns, argv, { label }));
  const flows = (): boolean => stream.countSince(Date.now() - 1_000) > 0;
  try {
    await waitFor('replies', 5_000, () => stream.answered().length > 50);
    const relay = await nextHop(hosts);
    const held = await timesHeld(h1);
    const startedMs = Date.now();
    assert.equal(relay === h2, fault.before === undefined);
    fault.begin?.(hosts, relay);
    setMtu(fault.mtu ?? MTU);
    await holdFor(BROKEN_MS);
    await waitFor('replies', 5_000, flows);
    // A router that has measured the loss by now prefers a relay, and its peer follows.
    if (fault.stays && (await timesHeld(h1)) !== held) {
      assert.ok((await avoidsLink(h1)) || (await avoidsLink(h2)), 'a lossy path counted as down');
    }
    return stream.longestPause(startedMs - 500).ms;
  } finally {
    stream.stop();
    setMtu(MTU);
    fault.end?.(hosts);
    for (const host of hosts) {
      host.heal();
      host.lab.nft(host.netns, 'table inet broken {}\ndelete table inet broken');
      host.router?.kill('SIGCONT');
    }
    await waitConnected(hosts);
    await clearLinkHistory(hosts);
  }
}

/**
 * One subtest per fault, for `e2eWithSharedFixture`. Each reports how long traffic was interrupted.
 */
export const BROKEN_PATHS = Object.fromEntries(
  Object.entries(FAULTS).map(([name, fault], index) => [
    name,
    async (stage: BrokenPathFixture, _lab: Lab, t: TestContext) => {
      const pauseMs = await breakPath(fault, stage, `ping-${index}`);
      t.diagnostic(`${pauseMs} ms`);
      reportDuration('failover', pauseMs);
    },
  ]),
);
