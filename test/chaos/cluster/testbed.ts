/** The running cluster, with cheap ways to change and observe it. */
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { Cluster, isReady, manifestText, type PodView } from '../../support/cluster/cluster.ts';
import type { ClusterNode } from '../../support/cluster/node.ts';
import { type Programs, searchPath } from '../../support/cluster/programs.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { NAMESPACES } from '../../support/policies/model/specification.ts';
import { type RunResult, run } from '../../support/shell.ts';
import { connectFrom, REQUEST_TIMEOUT_MS, send } from '../../support/traffic/netns-sockets.ts';
import { waitFor } from '../../support/wait.ts';
import type { Machine } from './expected-traffic.ts';
import { hasFault, type Model, NODES, POD_SUBNET } from './model.ts';
import { POD_VARIABLE, podsPath } from './objects.ts';
import { addressesOf, Prober } from './probes.ts';
import { orElse } from './router-logs.ts';

const OUTSIDE_ADDRESS = '198.51.100.200';
const ROUTER_API_PORT = 6784;

export type ApiPod = PodView & {
  readonly metadata: { readonly annotations?: Readonly<Record<string, string>> };
};

const readProc = (pid: number, name: string): string =>
  orElse(() => readFileSync(`/proc/${pid}/${name}`, 'latin1'), '');

const findProcesses = (name: string): number[] =>
  readdirSync('/proc')
    .map(Number)
    .filter((pid) => pid > 0 && readProc(pid, 'comm') === `${name}\n`);

const inodeOf = (path: string): number => orElse(() => statSync(path).ino, Number.NaN);

export class Testbed {
  readonly cluster: Cluster;
  readonly lab: Lab;
  readonly prober = new Prober();
  /** All pods, as the API server last listed them. */
  apiPods: readonly ApiPod[] = [];
  /** Resolves with the seconds until the last frozen router ended, or null if it did not. */
  frozenRouter: Promise<number | null> = Promise.resolve(0);
  readonly #hosts: readonly Machine[];
  readonly #running = new Map<string, { machine: Machine; pid: number; close(): void }>();

  private constructor(lab: Lab, cluster: Cluster) {
    this.lab = lab;
    this.cluster = cluster;
    const outside = `/run/netns/${cluster.addMachine('outside', OUTSIDE_ADDRESS)}`;
    this.#hosts = [
      ...cluster.nodes.map(({ name, address }): Machine => {
        return { id: name, kind: 'node', node: name, address, netns: this.netnsOf(name) };
      }),
      { id: 'outside', kind: 'outside', node: null, address: OUTSIDE_ADDRESS, netns: outside },
    ];
  }

  /** Starts a cluster, and installs Weave Net and the model's namespaces. */
  static async start(lab: Lab, programs: Programs, model: Model): Promise<Testbed> {
    const cluster = await Cluster.start(lab, programs, {
      nodes: NODES.length,
      nftables: ['node-3'],
      podSubnet: POD_SUBNET,
    });
    const testbed = new Testbed(lab, cluster);
    const proxy = ['proxy', `--unix-socket=${testbed.#socketPath}`];
    cluster.start([programs.kubectl, `--kubeconfig=${cluster.kubeconfig}`, ...proxy], 'proxy');
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await waitFor('kubectl proxy', REQUEST_TIMEOUT_MS, () => existsSync(testbed.#socketPath));
    for (const [index, labels] of model.namespaceLabels.entries()) {
      const metadata = { name: NAMESPACES[index], labels };
      await testbed.api('POST', '/api/v1/namespaces', { metadata });
    }
    await cluster.waitRollout();
    return testbed;
  }

  get #socketPath(): string {
    return join(this.lab.folder, 'api.sock');
  }

  node(name: string): ClusterNode {
    return this.cluster.nodes[NODES.indexOf(name)] as ClusterNode;
  }

  netnsOf(node: string): string {
    return `/run/netns/${this.lab.prefix}-${node}`;
  }

  /** The nodes, the outside machine, and the model's pods that were running at the last update. */
  get machines(): Machine[] {
    return [...this.#hosts, ...[...this.#running.values()].map(({ machine }) => machine)];
  }

  /** The IDs of the running pods that the API server lists as Ready. */
  get readyPods(): Set<string> {
    const ids = this.apiPods.filter(isReady).map(({ metadata }) => metadata.annotations?.['id']);
    return new Set([...this.#running.keys()].filter((id) => ids.includes(id)));
  }

  /** Sends a request to the API server. A PATCH is a JSON merge patch. */
  api(method: string, path: string, body?: object): Promise<string> {
    const type = method === 'PATCH' ? 'merge-patch+json' : 'json';
    const json = body === undefined ? '' : JSON.stringify(body);
    const headers = { 'content-type': `application/${type}`, 'content-length': json.length };
    return send({ socketPath: this.#socketPath, method, path, headers }, json);
  }

  /** Deletes the Weave Net pods on one node, or on all. */
  async deleteRouterPods(node?: string): Promise<void> {
    const query = new URLSearchParams({ labelSelector: 'name=weave-net' });
    if (node !== undefined) query.set('fieldSelector', `spec.nodeName=${node}`);
    await this.api('DELETE', `${podsPath('kube-system')}?${query}`);
  }

  /** Runs a shell command on a node. Throws if it fails. */
  async shell(node: string, command: string): Promise<void> {
    const { code, stderr } = await this.node(node).exec(['sh', '-c', command]);
    if (code !== 0) throw new Error(`${command} exited with ${code} on ${node}: ${stderr}`);
  }

  /** Returns the PIDs of a node's routers. During an upgrade, there are two. */
  routersOn(node: string): number[] {
    const inode = inodeOf(this.netnsOf(node));
    return findProcesses('weaver').filter((pid) => inodeOf(`/proc/${pid}/ns/net`) === inode);
  }

  /** Sends a GET request to a node's router. */
  async askRouter(node: string, path: string): Promise<string> {
    const socket = connectFrom(this.netnsOf(node), '127.0.0.1', ROUTER_API_PORT);
    const options = { host: '127.0.0.1', port: ROUTER_API_PORT, path };
    return await send({ ...options, createConnection: () => socket });
  }

  /** Runs `weave doctor` in a node's Weave Net container. */
  runDoctor(node: string): Promise<RunResult> {
    const [pid = 0] = this.routersOn(node);
    const enter = ['nsenter', '-t', `${pid}`, '-m', '-n', '-u', '-i', '-p', '-r', '-w'];
    const path = 'PATH=/usr/local/bin:/usr/sbin:/usr/bin';
    return run([...enter, '/usr/bin/env', '-i', path, 'weave', 'doctor', '--output=json'], {
      env: { PATH: searchPath() },
    });
  }

  /** Lists the pods in the API server again, unless that is down. */
  async updateApiPods(model: Model): Promise<void> {
    if (hasFault(model, 'api-down')) return;
    this.apiPods = (JSON.parse(await this.api('GET', '/api/v1/pods')) as { items: ApiPod[] }).items;
  }

  /** Starts answering probes in the pods that have started, and stops in those that have ended. */
  updateRunningPods(model: Model): void {
    const prefix = `${POD_VARIABLE}=${this.lab.prefix}/`;
    const idOf = (pid: number): string | undefined =>
      readProc(pid, 'environ')
        .split('\0')
        .find((entry) => entry.startsWith(prefix))
        ?.slice(prefix.length);
    for (const [id, { pid, close }] of this.#running) {
      if (model.pods.some((pod) => pod.id === id) && idOf(pid) === id) continue;
      close();
      this.#running.delete(id);
    }
    const missing = model.pods.filter(
      ({ id, node }) => !this.#running.has(id) && !hasFault(model, 'off', node),
    );
    if (missing.length === 0) return;
    for (const pid of findProcesses('sleep')) {
      const found = idOf(pid);
      const pod = missing.find(({ id }) => id === found);
      if (pod === undefined) continue;
      const netns = `/proc/${pid}/ns/net`;
      const [address] = orElse(() => addressesOf(netns, 'eth0'), []);
      if (address === undefined) continue;
      const machine: Machine = { id: pod.id, kind: 'pod', node: pod.node, address, netns };
      const close = orElse(() => this.prober.serve(machine), null);
      if (close !== null) this.#running.set(pod.id, { machine, pid, close });
    }
  }
}
