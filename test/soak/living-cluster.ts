/**
 * Applies lifecycle events, such as reboots and router restarts, to a real two-node Kubernetes
 * cluster. After each event, it checks that:
 *
 *   - Traffic between the nodes recovers. Each node continuously pings a pod on the other node.
 *   - Pod IP addresses are unique.
 *   - IPAM has allocated exactly the addresses of the existing pods.
 *   - A pod that is isolated by a network policy stays unreachable.
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { stripPrefixLength } from '../../lib/core/ip.js';
import { type Cluster, isReady, manifestText, type PodView } from '../support/cluster/cluster.js';
import { BUSYBOX_IMAGE } from '../support/cluster/images.js';
import type { ClusterNode } from '../support/cluster/node.js';
import { PingStream, pingArguments } from '../support/traffic/ping-stream.js';
import { holdFor, waitFor } from '../support/wait.js';

const LIMIT_MS = 120_000;
const PORT = 8080;
const MAX_REPLICAS = 8;
/** The time allowed for IPAM to release the addresses of deleted pods. */
const RELEASE_MS = 60_000;
/** How many milliseconds of router logs to include before and after an outage. */
const MARGIN_MS = 1500;
const MAX_LINES = 24;

export interface LifecycleEventResult {
  readonly event: string;
  readonly node: string;
  /**
   * The duration of the traffic outage, measured as the longest gap between ping replies. Each of
   * the two nodes pings a pod on the other node.
   */
  readonly pauseMs: number;
  /** The lines that the Weave Net containers logged around the outage. */
  readonly log: readonly string[];
  /** A message for each violated invariant. */
  readonly faults: readonly string[];
}

/** Applies one lifecycle event. `random` returns a number between 0 and 1. */
type Event = (soakTest: ClusterSoakTest, node: ClusterNode, random: () => number) => Promise<void>;

export const CLUSTER_LIFECYCLE_EVENTS: Readonly<Record<string, Event>> = {
  quiet: async () => {
    await holdFor(10_000);
  },
  /** Performs a rolling restart of the router pods on all nodes. */
  update: async ({ cluster }) => {
    await cluster.kubectlOk('rollout', 'restart', '-n', 'kube-system', 'ds/weave-net');
    await cluster.waitRollout();
  },
  crash: async (_soakTest, node) => {
    await node.exec(['pkill', '-KILL', '-x', 'weaver']);
  },
  scale: async ({ cluster }, _node, random) => {
    const replicas = Math.round(random() * MAX_REPLICAS);
    await cluster.kubectlOk('scale', 'deployment/many', `--replicas=${replicas}`);
    await cluster.kubectlOk('rollout', 'status', 'deployment/many', '--timeout=300s');
  },
  policies: async ({ cluster }) => {
    await cluster.kubectlOk('delete', 'networkpolicy', 'others');
    await cluster.apply([isolation('others', 'many')]);
  },
  kubelet: async (_soakTest, node) => {
    node.stopPart('kubelet');
    node.startPart('kubelet');
  },
  reboot: async ({ cluster }, node) => {
    const before = await cluster.containersOn(node);
    await node.powerOff();
    await node.boot();
    await cluster.waitReboot(node, before);
  },
  /** Replaces the node with a new machine that has the same name. */
  replace: async (soakTest, node) => {
    const { cluster } = soakTest;
    await node.powerOff();
    await cluster.kubectlOk('delete', 'node', node.name);
    const lost = `--field-selector=spec.nodeName=${node.name}`;
    await cluster.kubectlOk('delete', 'pods', '-A', lost, '--force', '--grace-period=0');
    node.replace();
    await node.boot();
    await cluster.waitRollout();
    await soakTest.startPods();
  },
};

/**
 * Events that power off a node. The ping streams must be restarted afterwards, and pod IPs may
 * change.
 */
export const POWER_OFF_EVENTS: ReadonlySet<string> = new Set(['reboot', 'replace']);

export class ClusterSoakTest {
  readonly cluster: Cluster;
  #streams: readonly PingStream[] = [];
  /** A continuous ping to the isolated pod. It must never receive a reply. */
  #forbidden: PingStream | null = null;
  #count = 0;

  private constructor(cluster: Cluster) {
    this.cluster = cluster;
  }

  /** Installs Weave Net and starts the test pods on both nodes. */
  static async start(cluster: Cluster): Promise<ClusterSoakTest> {
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    await cluster.apply([isolation('alone', 'alone'), isolation('others', 'many'), deployment()]);
    const soakTest = new ClusterSoakTest(cluster);
    await soakTest.startPods();
    await soakTest.#startStreams();
    return soakTest;
  }

  /** Creates any test pods that are missing. */
  async startPods(): Promise<void> {
    const [first, second] = this.cluster.nodes as [ClusterNode, ClusterNode];
    const pods = [server('a', first.name), server('b', second.name), server('alone', first.name)];
    await this.cluster.apply(pods);
  }

  async run(event: string, node: ClusterNode, random: () => number): Promise<LifecycleEventResult> {
    const startedAtMs = Date.now();
    await CLUSTER_LIFECYCLE_EVENTS[event]?.(this, node, random);
    if (POWER_OFF_EVENTS.has(event)) await this.#startStreams();
    await this.#waitForReplies();
    const pauses = this.#streams.map((stream) => stream.longestPause(startedAtMs - MARGIN_MS));
    const longest = pauses.reduce((a, b) => (b.ms > a.ms ? b : a));
    const from = longest.startedAtMs - MARGIN_MS;
    return {
      event,
      node: node.name,
      pauseMs: longest.ms,
      log: this.#logs(from, from + longest.ms + 2 * MARGIN_MS, longest.startedAtMs),
      faults: await this.#faults(startedAtMs),
    };
  }

  async #startStreams(): Promise<void> {
    for (const stream of this.#streams) stream.stop();
    this.#forbidden?.stop();
    const pods = await waitFor('pods', LIMIT_MS, async () => {
      const all = await this.#pods();
      const found = ['a', 'b', 'alone'].map((name) =>
        all.find((pod) => pod.metadata.name === name && isReady(pod)),
      );
      return found.every((pod) => pod !== undefined) ? (found as PodView[]) : null;
    });
    const [a = '', b = '', alone = ''] = pods.map(({ status }) => status.podIP);
    this.#count += 1;
    const ping = (node: ClusterNode | undefined, address: string): PingStream[] =>
      node === undefined
        ? []
        : [new PingStream(node.start(pingArguments(address), `ping-${this.#count}`))];
    const [first, second] = this.cluster.nodes as [ClusterNode, ClusterNode];
    this.#streams = [...ping(first, b), ...ping(second, a)];
    const argv = ['ip', 'netns', 'exec', await findPodNetns(second, b), ...pingArguments(alone)];
    this.#forbidden = new PingStream(second.start(argv, `forbidden-${this.#count}`));
    await this.#waitForReplies();
  }

  /** Waits until each ping stream has received 50 more replies. */
  async #waitForReplies(): Promise<void> {
    const sinceMs = Date.now();
    for (const stream of this.#streams) {
      await waitFor('traffic', LIMIT_MS, () => stream.countSince(sinceMs) >= 50);
    }
  }

  async #pods(): Promise<readonly PodView[]> {
    const text = await this.cluster.kubectlOk('get', 'pods', '-A', '-o', 'json');
    return (JSON.parse(text) as { items: PodView[] }).items;
  }

  async #faults(sinceMs: number): Promise<string[]> {
    const faults: string[] = [];
    const pods = (await this.#pods()).filter(isReady);
    const podAddress = (name: string): string =>
      pods.find(({ metadata }) => metadata.name === name)?.status.podIP ?? '';
    const request = `printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 1 ${podAddress('alone')} ${PORT}`;
    const { stdout } = await this.cluster.kubectl('exec', 'b', '--', 'sh', '-c', request);
    const replies = this.#forbidden?.countSince(sinceMs) ?? 0;
    if (stdout.includes('open') || replies > 0) {
      faults.push(`an isolated pod was reachable (${replies} ping replies)`);
    }
    const overlayPods = pods.filter(({ spec }) => spec.hostNetwork !== true);
    const addresses = overlayPods.map(({ status }) => status.podIP ?? '').sort();
    const duplicates = addresses.filter((address, i) => address === addresses[i - 1]);
    if (duplicates.length > 0)
      faults.push(`multiple pods have the same IP address: ${duplicates.join(' ')}`);
    try {
      await waitFor('release of unused IP addresses', RELEASE_MS, async () => {
        const held = await this.#allocatedAddresses();
        if (held.join() === addresses.join()) return true;
        const leaked = held.filter((address) => !addresses.includes(address));
        const missing = addresses.filter((address) => !held.includes(address));
        throw new Error(
          `IPAM does not match the running pods. Leaked addresses: ${leaked}. Pod addresses missing from IPAM: ${missing}`,
        );
      });
    } catch (error) {
      faults.push((error as Error).message);
    }
    try {
      await waitFor('takeover of orphaned IP ranges', RELEASE_MS, async () => {
        const { stdout } = await this.#apiGet(this.cluster.nodes[0], 'status/ipam');
        if (!stdout.includes('unreachable')) return true;
        throw new Error(`an unreachable peer still owns IP ranges: ${stdout}`);
      });
    } catch (error) {
      faults.push((error as Error).message);
    }
    return faults;
  }

  /** Returns the sorted pod addresses that IPAM has allocated across all nodes. */
  async #allocatedAddresses(): Promise<string[]> {
    const held: string[] = [];
    for (const node of this.cluster.nodes) {
      const { stdout } = await this.#apiGet(node, 'ip');
      const { owned } = JSON.parse(stdout) as {
        owned: { containerid: string; addrs: string[] }[] | null;
      };
      for (const { containerid, addrs } of owned ?? []) {
        if (containerid === 'weave:expose') continue;
        held.push(...addrs.map(stripPrefixLength));
      }
    }
    return held.sort();
  }

  async #apiGet(node: ClusterNode | undefined, path: string): Promise<{ readonly stdout: string }> {
    const command = ['busybox', 'wget', '-q', '-O', '-', `http://127.0.0.1:6784/${path}`];
    return (await node?.exec(command)) ?? { stdout: '' };
  }

  /**
   * Returns all nodes' router log lines between `fromMs` and `toMs`, with times relative to
   * `zeroMs`.
   */
  #logs(fromMs: number, toMs: number, zeroMs: number): string[] {
    const lines: (readonly [number, string])[] = [];
    for (const node of this.cluster.nodes) {
      const podLogsDir = node.path('/var/log/pods');
      const routerPods = readdirSync(podLogsDir).filter((name) =>
        name.startsWith('kube-system_weave-net'),
      );
      for (const pod of routerPods) {
        const containerLogDir = join(podLogsDir, pod, 'weave');
        if (!existsSync(containerLogDir)) continue;
        for (const name of readdirSync(containerLogDir)) {
          for (const line of readFileSync(join(containerLogDir, name), 'utf8').split('\n')) {
            const atMs = Date.parse(line.split(' ')[0] ?? '');
            if (!(atMs >= fromMs && atMs <= toMs)) continue;
            const text = line.replace(/^\S+ \S+ \S+ /, '').replace(/^(\S+) \S+ \S+ /, '$1 ');
            lines.push([atMs, `${node.name} ${pod.slice(-4)} ${text.slice(0, 150)}`]);
          }
        }
      }
    }
    return lines
      .sort(([a], [b]) => a - b)
      .slice(0, MAX_LINES)
      .map(([atMs, text]) => `${((atMs - zeroMs) / 1000).toFixed(2).padStart(7)} s ${text}`);
  }
}

/** Returns the name of the network namespace on `node` that has the pod's address. */
async function findPodNetns(node: ClusterNode, address: string): Promise<string> {
  const search =
    'for name in $(ls /run/netns); do ip netns exec $name ip -4 -o addr show | ' +
    `grep -q " ${address}/" && echo $name; done`;
  return (await node.exec(['sh', '-c', search])).stdout.trim();
}

const container = (command: string): object => ({
  name: 'main',
  image: BUSYBOX_IMAGE,
  command: ['sh', '-c', command],
});

const server = (name: string, nodeName: string): object => ({
  apiVersion: 'v1',
  kind: 'Pod',
  metadata: { name, labels: { app: name } },
  spec: {
    nodeName,
    terminationGracePeriodSeconds: 0,
    containers: [container(`echo open > /www/index.html; exec httpd -f -p ${PORT} -h /www`)],
  },
});

const deployment = (): object => ({
  apiVersion: 'apps/v1',
  kind: 'Deployment',
  metadata: { name: 'many' },
  spec: {
    replicas: 2,
    selector: { matchLabels: { app: 'many' } },
    template: {
      metadata: { labels: { app: 'many' } },
      spec: { terminationGracePeriodSeconds: 0, containers: [container('exec sleep 1000000')] },
    },
  },
});

const isolation = (name: string, app: string): object => ({
  apiVersion: 'networking.k8s.io/v1',
  kind: 'NetworkPolicy',
  metadata: { name },
  spec: { podSelector: { matchLabels: { app } }, policyTypes: ['Ingress', 'Egress'] },
});
