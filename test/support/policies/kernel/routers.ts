/**
 * Fixture for end-to-end network policy tests. Each node has a router that enforces policies, the
 * CNI plugin and a fake API server, and all API servers serve the same objects.
 *
 *   pods ── [h1] ──── overlay ──── [h2] ── pods
 */
import assert from 'node:assert/strict';
import type { NetworkPolicyReport } from '../../../../features/kubernetes/network-policy/status-report.ts';
import { PolicyEndpoints } from '../../../../lib/api/network-policy-endpoints.ts';
import { waitFullMesh } from '../../e2e.ts';
import { type ApiKind, KubernetesApi, type StoredObject } from '../../fakes/kubernetes-api.ts';
import { addressOf, type CniResponse, CniRuntime, type Pod } from '../../lab/cni.ts';
import type { Host } from '../../lab/host.ts';
import type { Lab } from '../../lab/lab.ts';
import { switchedHosts } from '../../lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../safety.ts';
import { linkLocal } from '../../traffic/frames.ts';
import { holdFor, waitFor } from '../../wait.ts';
import { PodAgent } from './agent.ts';

const LIMIT_MS = 60_000;
/** How long to wait for in-flight packets. */
const SETTLE_MS = 100;
const START = { phase: 'starting', settled: false } as const;
const RANGE = ['--ipalloc-range', '10.36.0.0/16', '--ipalloc-default-subnet', '10.36.0.0/16'];
const NAMESPACE = 'shop';

/** A running test pod and the agents inside it. */
export interface TestPod {
  readonly name: string;
  readonly node: number;
  readonly pod: Pod;
  readonly ip: string;
  readonly mac: string;
  /** Link-local IPv6 address. */
  readonly ipv6: string;
  /** Agent with CAP_NET_RAW, which also captures frames on the interface. */
  readonly raw: PodAgent;
  /** Agent with no capabilities. */
  readonly plain: PodAgent;
}

export class PolicyRouters {
  readonly lab: Lab;
  readonly hosts: readonly Host[];
  /** One fake API server per node, all serving the same objects. */
  readonly #apis: readonly KubernetesApi[];
  readonly #runtimes: readonly CniRuntime[];
  #lastMark = 0;

  /** Creates the hosts and API servers without starting any routers. */
  constructor(lab: Lab, nodes = 2) {
    this.lab = lab;
    this.hosts = switchedHosts(lab, nodes).hosts;
    for (const { netns } of this.hosts) lab.sysctl(netns, 'net/ipv4/ip_forward', '1');
    this.#runtimes = this.hosts.map((host) => new CniRuntime(host));
    this.#apis = this.hosts.map(({ netns }) => KubernetesApi.start({ netns }));
    lab.onClose(() => this.setApi(false));
    this.put('namespaces', { kind: 'Namespace', metadata: { name: NAMESPACE } });
  }

  static async start(lab: Lab, args?: readonly string[]): Promise<PolicyRouters> {
    const fixture = new PolicyRouters(lab);
    for (const node of fixture.hosts.keys()) await fixture.startRouter(node, args);
    await waitFullMesh(fixture.hosts);
    return fixture;
  }

  async startRouter(node: number, args: readonly string[] = ['--expect-npc']): Promise<void> {
    await this.host(node).startRouter({
      args: [...RANGE, ...args],
      peers: this.hosts.slice(0, node).map(({ address }) => address),
      env: { KUBE_API: this.#apis[node]?.url ?? '', HOSTNAME: this.host(node).nickname },
    });
  }

  host(node: number): Host {
    return this.hosts[node] as Host;
  }

  api(node: number): KubernetesApi {
    return this.#apis[node] as KubernetesApi;
  }

  put(kind: ApiKind, object: StoredObject): void {
    for (const api of this.#apis) api.put(kind, object);
  }

  remove(kind: ApiKind, object: StoredObject): void {
    for (const api of this.#apis) api.remove(kind, object);
  }

  /** Starts or stops all API servers. */
  setApi(isUp: boolean): void {
    for (const api of this.#apis)
      if (isUp) api.up();
      else api.down();
  }

  async bridgeMac(node: number): Promise<string> {
    const argv = ['cat', '/sys/class/net/weave/address'];
    return (await this.lab.exec(this.host(node).netns, argv)).stdout.trim();
  }

  async phase(node: number): Promise<string> {
    const { status, body } = await this.host(node).api('GET', PolicyEndpoints.report.path);
    const { phase, settled } = status === 200 ? (JSON.parse(body) as NetworkPolicyReport) : START;
    return phase === 'enforcing' && !settled ? 'changing' : phase;
  }

  /**
   * Waits until the given nodes, or all nodes by default, have applied their pending policy
   * changes.
   */
  async settled(...nodes: readonly number[]): Promise<void> {
    for (const node of nodes.length === 0 ? this.hosts.keys() : nodes) {
      const isEnforcing = async (): Promise<boolean> => (await this.phase(node)) === 'enforcing';
      await waitFor(`policies on node ${node}`, LIMIT_MS, isEnforcing);
    }
  }

  /**
   * Waits until UDP traffic between two pods is allowed or denied on each port as `ports`
   * specifies.
   */
  async waitForReachability(
    from: TestPod,
    to: TestPod,
    ports: Readonly<Record<number, boolean>>,
  ): Promise<void> {
    let found: Record<number, boolean> = {};
    await waitFor('the expected verdict on each UDP port', LIMIT_MS, async () => {
      const marks = new Map(Object.keys(ports).map((port) => [port, this.marks(1)]));
      for (const [port, mark] of marks) await from.plain.datagrams(to.ip, Number(port), mark);
      await holdFor(SETTLE_MS);
      const seen = await to.raw.seen();
      found = Object.fromEntries([...marks].map(([port, [mark = 0]]) => [port, seen.has(mark)]));
      return JSON.stringify(found) === JSON.stringify(ports);
    }).catch(() => {
      const leaks = Object.keys(ports)
        .map(Number)
        .filter((port) => found[port] && !ports[port]);
      assert.deepEqual(leaks, [], `${SAFETY_VIOLATION}: denied UDP ports are open: ${leaks}`);
      assert.deepEqual(found, ports);
    });
  }

  /** Returns the API object for a pod. An empty `ip` makes the pod Pending. */
  podObject(name: string, node: number, ip: string): StoredObject {
    return {
      apiVersion: 'v1',
      kind: 'Pod',
      metadata: { namespace: NAMESPACE, name, uid: `uid-${name}`, labels: { app: name } },
      spec: { nodeName: this.host(node).nickname, containers: [] },
      status: ip === '' ? { phase: 'Pending' } : { phase: 'Running', podIPs: [{ ip }] },
    } as unknown as StoredObject;
  }

  /** Attaches a pod through CNI and starts its agents. The API server must already have the pod. */
  async attach(name: string, node: number): Promise<TestPod> {
    return await this.#startAgents(name, node, await this.attachOnly(name, node));
  }

  /**
   * Starts an ADD that has to wait for the pod's policies, and starts the pod's agents as soon as
   * its interface has an address. `added` resolves when the ADD ends.
   */
  async attachBlocked(
    name: string,
    node: number,
  ): Promise<TestPod & { readonly added: Promise<CniResponse> }> {
    const { pod, added } = this.#startAdd(name, node);
    const [, mac = '', ip = ''] = await waitFor(`the interface of ${name}`, LIMIT_MS, async () => {
      const { stdout } = await this.lab.exec(pod.netns, ['ip', 'address', 'show', 'eth0']);
      return /link\/ether (\S+).* inet ([\d.]+)/s.exec(stdout);
    });
    return { ...(await this.#startAgents(name, node, { pod, ip, mac })), added };
  }

  async #startAgents(
    name: string,
    node: number,
    { pod, ip, mac }: Pick<TestPod, 'pod' | 'ip' | 'mac'>,
  ): Promise<TestPod> {
    const raw = new PodAgent(this.lab, pod.netns, { device: 'eth0' });
    const plain = new PodAgent(this.lab, pod.netns, { isUnprivileged: true });
    await Promise.all([raw.ready, plain.ready]);
    return { name, node, pod, ip, mac, ipv6: linkLocal(mac), raw, plain };
  }

  /** Attaches a pod through CNI without starting agents in it. */
  async attachOnly(name: string, node: number): Promise<Pick<TestPod, 'pod' | 'ip' | 'mac'>> {
    const { pod, added } = this.#startAdd(name, node);
    const answer = await added;
    if (answer.exitCode !== 0 || answer.result === null) throw new Error(JSON.stringify(answer));
    const mac = answer.result.interfaces?.[1]?.mac ?? '';
    return { pod, ip: addressOf(answer.result), mac };
  }

  #startAdd(name: string, node: number) {
    const runtime = this.#runtimes[node] as CniRuntime;
    const pod = runtime.pod(name);
    const args = [`K8S_POD_NAMESPACE=${NAMESPACE}`, `K8S_POD_NAME=${name}`, 'IgnoreUnknown=1'];
    const env = { CNI_ARGS: [...args, `K8S_POD_UID=uid-${name}`].join(';') };
    return { pod, added: runtime.call('ADD', pod, {}, env) };
  }

  async detachOnly({ pod }: Pick<TestPod, 'pod'>, node: number): Promise<void> {
    await (this.#runtimes[node] as CniRuntime).ok('DEL', pod);
  }

  /** Registers a pod with the API server, attaches it and publishes its IP address. */
  async addPod(name: string, node: number): Promise<TestPod> {
    this.put('pods', this.podObject(name, node, ''));
    const pod = await this.attach(name, node);
    this.put('pods', this.podObject(name, node, pod.ip));
    return pod;
  }

  /**
   * Creates a policy that denies all ingress and egress for the named pod, except what `rules`
   * allows.
   */
  isolate(name: string, rules: Readonly<Record<string, unknown>> = {}): StoredObject {
    const policy = {
      apiVersion: 'networking.k8s.io/v1',
      kind: 'NetworkPolicy',
      metadata: { namespace: NAMESPACE, name: `isolate-${name}`, uid: `uid-policy-${name}` },
      spec: {
        podSelector: { matchLabels: { app: name } },
        policyTypes: ['Ingress', 'Egress'],
        ...rules,
      },
    } as unknown as StoredObject;
    this.put('networkpolicies', policy);
    return policy;
  }

  /** Returns `count` unused frame marks. */
  marks(count: number): number[] {
    return Array.from({ length: count }, () => ++this.#lastMark);
  }
}
