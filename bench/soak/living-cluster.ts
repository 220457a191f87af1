/**
 * What happens to a real cluster in its life, one event after the other, and what must hold after
 * each: traffic between nodes is back, no two pods have one address, the allocators hold the
 * addresses of existing pods and no others, and nobody reaches a pod that a policy isolates.
 *
 *   node-1 ── ping ──> pod b     node-2 ── ping ──> pod a     pod b ── ping ──> isolated pod
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  type Cluster,
  isReady,
  manifestText,
  type PodView,
} from '../../test/support/cluster/cluster.js';
import { BUSYBOX_IMAGE } from '../../test/support/cluster/images.js';
import type { ClusterNode } from '../../test/support/cluster/node.js';
import { PingStream, pingArguments } from '../../test/support/traffic/ping-stream.js';
import { holdFor, waitFor } from '../../test/support/wait.js';

const LIMIT_MS = 120_000;
const PORT = 8080;
const MAX_REPLICAS = 8;
/** Addresses of pods that have ended are free some time later. */
const RELEASE_MS = 60_000;
/** From the logs, for the cause of a pause. */
const MARGIN_MS = 1500;
const MAX_LINES = 24;

export interface EventResult {
  readonly event: string;
  readonly node: string;
  /** The longest time without an answer, over both streams. */
  readonly pauseMs: number;
  /** What the containers of the product logged meanwhile. */
  readonly log: readonly string[];
  /** What must not be, one sentence each. */
  readonly faults: readonly string[];
}

/** @param random from 0 to 1. */
type Event = (life: LivingCluster, node: ClusterNode, random: () => number) => Promise<void>;

export const EVENTS: Readonly<Record<string, Event>> = {
  quiet: async () => {
    await holdFor(10_000);
  },
  /** All nodes get a new pod of the router. */
  update: async ({ cluster }) => {
    await cluster.kubectlOk('rollout', 'restart', '-n', 'kube-system', 'ds/weave-net');
    await cluster.waitRollout();
  },
  crash: async (_life, node) => {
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
  kubelet: async (_life, node) => {
    node.stopPart('kubelet');
    node.startPart('kubelet');
  },
  reboot: async ({ cluster }, node) => {
    const before = await cluster.containersOn(node);
    await node.powerOff();
    await node.boot();
    await cluster.waitReboot(node, before);
  },
  /** Another machine with the same name, as clouds and administrators replace them. */
  replace: async (life, node) => {
    const { cluster } = life;
    await node.powerOff();
    await cluster.kubectlOk('delete', 'node', node.name);
    const lost = `--field-selector=spec.nodeName=${node.name}`;
    await cluster.kubectlOk('delete', 'pods', '-A', lost, '--force', '--grace-period=0');
    node.replace();
    await node.boot();
    await cluster.waitRollout();
    await life.startPods();
  },
};

/** Events after which the machine has no ping that runs, and its pods may have other addresses. */
export const OFF: ReadonlySet<string> = new Set(['reboot', 'replace']);

export class LivingCluster {
  readonly cluster: Cluster;
  #streams: readonly PingStream[] = [];
  /** To the isolated pod: nobody may ever answer. */
  #forbidden: PingStream | null = null;
  #count = 0;

  private constructor(cluster: Cluster) {
    this.cluster = cluster;
  }

  /** Installs the product, and pods on both nodes. */
  static async start(cluster: Cluster): Promise<LivingCluster> {
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    await cluster.apply([isolation('alone', 'alone'), isolation('others', 'many'), deployment()]);
    const life = new LivingCluster(cluster);
    await life.startPods();
    await life.#startStreams();
    return life;
  }

  /** Those that are not there. */
  async startPods(): Promise<void> {
    const [first, second] = this.cluster.nodes as [ClusterNode, ClusterNode];
    const pods = [server('a', first.name), server('b', second.name), server('alone', first.name)];
    await this.cluster.apply(pods);
  }

  async run(event: string, node: ClusterNode, random: () => number): Promise<EventResult> {
    const startedAtMs = Date.now();
    await EVENTS[event]?.(this, node, random);
    if (OFF.has(event)) await this.#startStreams();
    await this.#waitAnswers();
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
    const argv = ['ip', 'netns', 'exec', await netnsOf(second, b), ...pingArguments(alone)];
    this.#forbidden = new PingStream(second.start(argv, `forbidden-${this.#count}`));
    await this.#waitAnswers();
  }

  /** Until each stream has been answered for a while. */
  async #waitAnswers(): Promise<void> {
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
    const addressOf = (name: string): string =>
      pods.find(({ metadata }) => metadata.name === name)?.status.podIP ?? '';
    const request = `printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 1 ${addressOf('alone')} ${PORT}`;
    const { stdout } = await this.cluster.kubectl('exec', 'b', '--', 'sh', '-c', request);
    const answers = this.#forbidden?.countSince(sinceMs) ?? 0;
    if (stdout.includes('open') || answers > 0) {
      faults.push(`an isolated pod was reached, ${answers} pings were answered`);
    }
    const own = pods.filter(({ spec }) => spec.hostNetwork !== true);
    const addresses = own.map(({ status }) => status.podIP ?? '').sort();
    const twice = addresses.filter((address, i) => address === addresses[i - 1]);
    if (twice.length > 0) faults.push(`two pods have ${twice.join(' ')}`);
    try {
      await waitFor('release of addresses', RELEASE_MS, async () => {
        const held = await this.#held();
        if (held.join() === addresses.join()) return true;
        const leaked = held.filter((address) => !addresses.includes(address));
        const missing = addresses.filter((address) => !held.includes(address));
        throw new Error(`held without a pod: ${leaked}; pods without: ${missing}`);
      });
    } catch (error) {
      faults.push((error as Error).message);
    }
    try {
      await waitFor('recovery of address ranges', RELEASE_MS, async () => {
        const { stdout } = await this.#ask(this.cluster.nodes[0], 'status/ipam');
        if (!stdout.includes('unreachable')) return true;
        throw new Error(`owned by nobody: ${stdout}`);
      });
    } catch (error) {
      faults.push((error as Error).message);
    }
    return faults;
  }

  /** Addresses that the allocators hold for pods. */
  async #held(): Promise<string[]> {
    const held: string[] = [];
    for (const node of this.cluster.nodes) {
      const { stdout } = await this.#ask(node, 'ip');
      const { owned } = JSON.parse(stdout) as {
        owned: { containerid: string; addrs: string[] }[] | null;
      };
      for (const { containerid, addrs } of owned ?? []) {
        if (containerid === 'weave:expose') continue;
        held.push(...addrs.map((cidr) => cidr.split('/')[0] as string));
      }
    }
    return held.sort();
  }

  async #ask(node: ClusterNode | undefined, path: string): Promise<{ readonly stdout: string }> {
    const command = ['busybox', 'wget', '-q', '-O', '-', `http://127.0.0.1:6784/${path}`];
    return (await node?.exec(command)) ?? { stdout: '' };
  }

  /** Lines of the product on all nodes between two moments, with their time after a third one. */
  #logs(fromMs: number, toMs: number, zeroMs: number): string[] {
    const lines: (readonly [number, string])[] = [];
    for (const node of this.cluster.nodes) {
      const folder = node.path('/var/log/pods');
      const ours = readdirSync(folder).filter((name) => name.startsWith('kube-system_weave-net'));
      for (const pod of ours) {
        const place = join(folder, pod, 'weave');
        for (const name of existsSync(place) ? readdirSync(place) : []) {
          for (const line of readFileSync(join(place, name), 'utf8').split('\n')) {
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

/** @returns the name of the network namespace of a pod on its node. */
async function netnsOf(node: ClusterNode, address: string): Promise<string> {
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
