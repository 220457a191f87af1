/**
 * A real cluster of Kubernetes on this machine, without a network outside: control plane, nodes,
 * and the product installed by its own manifests.
 *
 *   control plane 198.51.100.100 ── br0 ┬─ node-1 198.51.100.1    and, or instead,
 *                                       └─ node-2 198.51.100.2 …  2001:db8:51::/64
 */
import { cpSync, mkdirSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { Family, Ip } from '../../../core/ip.js';
import type { BackgroundProcess, Lab } from '../lab/lab.js';
import { type RunOptions, type RunResult, run } from '../shell.js';
import { waitFor } from '../wait.js';
import { makeCertificates } from './certificates.js';
import { buildImages } from './images.js';
import { type ClusterNetwork, NETWORKS, SERVER_NUMBER } from './networks.js';
import { ClusterNode } from './node.js';
import { findProgram, type Programs, searchPath } from './programs.js';

const projectRoot = join(dirname(fileURLToPath(import.meta.url)), '../../../..');
export const CHART = join(projectRoot, 'deploy/kubernetes/chart');
const STORE = 'http://127.0.0.1:2379';
const START_LIMIT_MS = 120_000;

export interface ClusterOptions {
  /** 0: only the control plane, which starts within seconds. */
  readonly nodes: number;
  /** Of hosts, pods and services; the main one first. Default: IPv4. */
  readonly families?: readonly Family[];
  /** Names of nodes whose kube-proxy makes rules in nftables; the others': in iptables. */
  readonly nftables?: readonly string[];
  /** Names of nodes without any CNI plugin. */
  readonly bare?: readonly string[];
  /** Further ones for all nodes. @returns paths of their archives. */
  readonly images?: (folder: string) => readonly string[];
  /** Names of nodes whose container runtime doesn't tell when pods start. */
  readonly silent?: readonly string[];
  /** The routers' state is on small disks of its own, which a test can fill. */
  readonly smallDisks?: boolean;
}

/** As `kubectl get pod -o json` has it, as far as tests look. */
export interface PodView {
  readonly metadata: { readonly name: string; readonly deletionTimestamp?: string };
  readonly spec: { readonly nodeName?: string; readonly hostNetwork?: boolean };
  readonly status: {
    readonly podIP?: string;
    readonly podIPs?: readonly { readonly ip: string }[];
    readonly conditions?: readonly { readonly type: string; readonly status: string }[];
    readonly containerStatuses?: readonly {
      readonly name: string;
      readonly containerID?: string;
      readonly restartCount: number;
      readonly ready?: boolean;
      readonly state?: {
        readonly running?: object;
        readonly waiting?: { readonly reason: string };
      };
    }[];
  };
}

export const isReady = ({ status, metadata }: PodView): boolean =>
  metadata.deletionTimestamp === undefined &&
  (status.conditions ?? []).some(({ type, status: now }) => type === 'Ready' && now === 'True');

/** Each question costs a tenth of a second of processor time. */
export const KUBECTL_INTERVAL_MS = 500;
/** Longer than a router takes to start on a busy machine. */
const ROLLOUT_PAUSE_MS = 30_000;

export class Cluster {
  readonly nodes: readonly ClusterNode[];
  readonly networks: readonly ClusterNetwork[];
  /** Of the control plane, which is outside of the cluster: one for each family. */
  readonly addresses: readonly Ip[];
  readonly #lab: Lab;
  readonly #programs: Programs;
  readonly #keys: string;
  readonly #netns: string;
  #controlPlane: BackgroundProcess[] = [];

  private constructor(lab: Lab, programs: Programs, options: ClusterOptions) {
    this.#lab = lab;
    this.#programs = programs;
    this.networks = (options.families ?? [4]).map((family) => NETWORKS[family]);
    this.addresses = this.networks.map((network) => network.host(SERVER_NUMBER));
    this.#keys = join(lab.folder, 'keys');
    mkdirSync(this.#keys);
    this.#netns = lab.addNetns('control-plane');
    lab.ip(this.#netns, [
      'link add br0 type bridge',
      ...this.networks.map(
        (network) => `addr add ${network.host(SERVER_NUMBER)}/${network.prefixLength} dev br0`,
      ),
      'link set br0 up',
    ]);
    const imageFolder = join(lab.folder, 'images');
    const images =
      options.nodes === 0
        ? []
        : [...buildImages(imageFolder, programs), ...(options.images?.(imageFolder) ?? [])];
    const places = Array.from({ length: options.nodes }, (_, index) => ({
      name: `node-${index + 1}`,
      addresses: this.networks.map((network) => network.host(index + 1)),
    }));
    makeCertificates({
      folder: this.#keys,
      server: this.addresses,
      service: this.networks.map(({ apiService }) => apiService),
      nodes: places,
    });
    this.nodes = places.map(
      ({ name }, index) =>
        new ClusterNode(lab, programs, {
          name,
          number: index + 1,
          networks: this.networks,
          switchNetns: this.#netns,
          images,
          keys: this.#keys,
          proxyMode: options.nftables?.includes(name) ? 'nftables' : 'iptables',
          isBare: options.bare?.includes(name) ?? false,
          hasSmallDisk: options.smallDisks ?? false,
          isSilent: options.silent?.includes(name) ?? false,
        }),
    );
  }

  /** Of the control plane, in the cluster's main family. */
  get address(): Ip {
    return this.addresses[0] as Ip;
  }

  /** Everything but a network for pods. */
  static async start(lab: Lab, programs: Programs, options: ClusterOptions): Promise<Cluster> {
    const cluster = new Cluster(lab, programs, options);
    await cluster.#startControlPlane();
    await Promise.all(cluster.nodes.map((node) => node.boot()));
    await waitFor('nodes', START_LIMIT_MS, async () => {
      const { stdout } = await cluster.kubectl('get', 'nodes', '-o', 'name');
      return stdout.split('\n').filter(Boolean).length === cluster.nodes.length;
    });
    return cluster;
  }

  /** Of an administrator. */
  get kubeconfig(): string {
    return join(this.#keys, 'admin.conf');
  }

  /** In the control plane's namespace, which is outside of the cluster. */
  run(argv: readonly string[], options: Omit<RunOptions, 'env'> = {}): Promise<RunResult> {
    const env = { PATH: searchPath(), KUBECONFIG: this.kubeconfig };
    return run(['ip', 'netns', 'exec', this.#netns, ...argv], { ...options, env });
  }

  /** Another machine beside the nodes. @returns its network namespace. */
  addMachine(name: string, address: string): string {
    const netns = this.#lab.addNetns(name);
    this.#lab.cable({ netns: this.#netns, device: name }, { netns, device: 'eth0' }, 1500);
    this.#lab.ip(this.#netns, [`link set ${name} master br0`]);
    this.#lab.ip(netns, [
      `addr add ${address}/24 dev eth0`,
      `route add default via ${this.address}`,
    ]);
    return netns;
  }

  /** Starts a program outside of the cluster, at its gateway. */
  start(argv: readonly string[], label: string): BackgroundProcess {
    return this.#lab.start(this.#netns, argv, { label });
  }

  kubectl(...args: string[]): Promise<RunResult> {
    return this.run([this.#programs.kubectl, ...args]);
  }

  /** @throws Error with what kubectl said. */
  async kubectlOk(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.kubectl(...args);
    if (code !== 0) throw new Error(`kubectl ${args.join(' ')} ended with ${code}: ${stderr}`);
    return stdout;
  }

  /** For the release `weave-net`. @param command such as `upgrade`. */
  helm(command: string, ...words: string[]): Promise<RunResult> {
    const program = findProgram('helm') ?? 'helm';
    return this.run([program, command, 'weave-net', ...words, '--namespace', 'kube-system']);
  }

  /** @throws Error with what Helm said. */
  async helmOk(command: string, ...words: string[]): Promise<void> {
    const { code, stderr } = await this.helm(command, ...words);
    if (code !== 0) throw new Error(`helm ${command} ended with ${code}: ${stderr}`);
  }

  /** @param objects manifests, or the text of a file with some. */
  async apply(objects: readonly object[] | string): Promise<void> {
    const input = typeof objects === 'string' ? objects : listOf(objects);
    const { code, stderr } = await this.run([this.#programs.kubectl, 'apply', '-f', '-'], {
      input,
    });
    if (code !== 0) throw new Error(`kubectl apply ended with ${code}: ${stderr}`);
  }

  async delete(manifests: string): Promise<void> {
    const argv = [this.#programs.kubectl, 'delete', '--ignore-not-found', '-f', '-'];
    const { code, stderr } = await this.run(argv, { input: manifests });
    if (code !== 0) throw new Error(`kubectl delete ended with ${code}: ${stderr}`);
  }

  async pods(namespace: string, selector: string): Promise<readonly PodView[]> {
    const text = await this.kubectlOk('get', 'pods', '-n', namespace, '-l', selector, '-o', 'json');
    return (JSON.parse(text) as { items: PodView[] }).items;
  }

  /** The pod of a DaemonSet that works on a node. */
  async podOn(node: ClusterNode, name = 'weave-net'): Promise<string> {
    const pods = await this.pods('kube-system', `name=${name}`);
    const found = pods.find((pod) => pod.spec.nodeName === node.name && isReady(pod));
    if (found === undefined) throw new Error(`${name} is not ready on ${node.name}`);
    return found.metadata.name;
  }

  /** Ids of the containers that the API server knows on a node. */
  async containersOn(node: ClusterNode): Promise<ReadonlySet<string>> {
    return new Set((await this.#podsOn(node)).flatMap(idsOf));
  }

  /**
   * Waits until all pods of a node are ready again after a reboot. Until its kubelet has reported,
   * the API server has the state, and the addresses, from before.
   * @param before as `containersOn` gave it.
   */
  async waitReboot(node: ClusterNode, before: ReadonlySet<string>): Promise<void> {
    await waitFor(`pods of ${node.name} after its reboot`, START_LIMIT_MS, async () =>
      (await this.#podsOn(node)).every(
        (pod) => isReady(pod) && idsOf(pod).every((id) => !before.has(id)),
      ),
    );
  }

  async #podsOn(node: ClusterNode): Promise<readonly PodView[]> {
    const onNode = `--field-selector=spec.nodeName=${node.name}`;
    const text = await this.kubectlOk('get', 'pods', '-A', onNode, '-o', 'json');
    return (JSON.parse(text) as { items: PodView[] }).items;
  }

  /**
   * Waits until each node has a ready pod of the DaemonSet and no other one. The controller of
   * Kubernetes 1.36 sometimes waits for a change after it has read an old state from an old etcd
   * ("read version … is not as new as written version" in its log), so it is given one.
   */
  async waitRollout(name = 'weave-net', limitMs = START_LIMIT_MS): Promise<void> {
    const daemonSet = ['-n', 'kube-system', `ds/${name}`];
    const status = ['rollout', 'status', ...daemonSet, `--timeout=${ROLLOUT_PAUSE_MS}ms`];
    const isDone = async (): Promise<boolean> => {
      if ((await this.kubectl(...status)).code === 0) {
        return (await this.pods('kube-system', `name=${name}`)).length === this.nodes.length;
      }
      await this.kubectlOk('annotate', ...daemonSet, '--overwrite', `waited=${Date.now()}`);
      return false;
    };
    await waitFor(`rollout of ${name}`, limitMs, isDone, KUBECTL_INTERVAL_MS);
  }

  /** Stops the control plane for a copy of its store. */
  async backUp(): Promise<void> {
    await this.#stopControlPlane();
    const { folder } = this.#lab;
    cpSync(join(folder, 'etcd'), join(folder, 'backup'), { recursive: true });
    await this.#startControlPlane();
  }

  /**
   * Sets the store back to `backUp`.
   * @param changes so many are made in it before the API server starts: its versions grow by them.
   */
  async restore(changes: number): Promise<void> {
    await this.#stopControlPlane();
    const { folder } = this.#lab;
    rmSync(join(folder, 'etcd'), { recursive: true });
    renameSync(join(folder, 'backup'), join(folder, 'etcd'));
    await this.#startControlPlane(changes);
  }

  async #stopControlPlane(): Promise<void> {
    for (const part of this.#controlPlane.splice(0).reverse()) {
      // The store is the last one, and has to write its files.
      part.kill(part.logPath.endsWith('etcd.log') ? 'SIGTERM' : 'SIGKILL');
      await part.ended;
    }
  }

  async #changeStore(count: number): Promise<void> {
    const script = `for (let i = 0; i < ${count}; i += 1)
      await fetch('${STORE}/v3/kv/put', { method: 'POST', body: '{"key":"eA=="}' });`;
    await waitFor('changes of the store', START_LIMIT_MS, async () => {
      return (await this.run([process.execPath, '--input-type=module', '-e', script])).code === 0;
    });
  }

  async #startControlPlane(changes = 0): Promise<void> {
    const key = (name: string): string => join(this.#keys, name);
    const start = (
      name: 'etcd' | 'kube-apiserver' | 'kube-controller-manager' | 'kube-scheduler',
      args: readonly string[],
    ) => this.#controlPlane.push(this.start([this.#programs[name], ...args], name));
    const peers = 'http://127.0.0.1:2380';
    start('etcd', [
      ...[`--data-dir=${join(this.#lab.folder, 'etcd')}`, '--unsafe-no-fsync'],
      ...[`--listen-client-urls=${STORE}`, `--advertise-client-urls=${STORE}`],
      `--listen-peer-urls=${peers}`,
    ]);
    if (changes > 0) await this.#changeStore(changes);
    start('kube-apiserver', [
      ...[`--etcd-servers=${STORE}`, `--advertise-address=${this.address}`, '--bind-address=::'],
      `--service-cluster-ip-range=${this.networks.map(({ serviceRange }) => serviceRange).join()}`,
      ...['--allow-privileged=true', '--kubelet-preferred-address-types=InternalIP'],
      '--service-account-issuer=https://kubernetes.default.svc.cluster.local',
      `--service-account-key-file=${key('accounts.pub')}`,
      `--service-account-signing-key-file=${key('accounts.key')}`,
      `--client-ca-file=${key('ca.crt')}`,
      `--tls-cert-file=${key('apiserver.crt')}`,
      `--tls-private-key-file=${key('apiserver.key')}`,
      `--kubelet-client-certificate=${key('admin.crt')}`,
      `--kubelet-client-key=${key('admin.key')}`,
      ...['--authorization-mode=Node,RBAC', '--enable-admission-plugins=NodeRestriction'],
    ]);
    await waitFor('API server', START_LIMIT_MS, async () => {
      return (await this.kubectl('get', '--raw', '/readyz')).stdout === 'ok';
    });
    const settings = (name: string): string[] =>
      ['kubeconfig', 'authentication-kubeconfig', 'authorization-kubeconfig'].map(
        (option) => `--${option}=${key(`${name}.conf`)}`,
      );
    start('kube-controller-manager', [
      ...[...settings('kube-controller-manager'), '--leader-elect=false'],
      ...['--use-service-account-credentials=true', `--root-ca-file=${key('ca.crt')}`],
      `--service-account-private-key-file=${key('accounts.key')}`,
    ]);
    start('kube-scheduler', [...settings('kube-scheduler'), '--leader-elect=false']);
  }
}

const idsOf = ({ status }: PodView): string[] =>
  (status.containerStatuses ?? []).flatMap(({ containerID }) => containerID ?? []);

const listOf = (items: readonly object[]): string =>
  JSON.stringify({ apiVersion: 'v1', kind: 'List', items });

/** @returns the text of a manifest of the product. @param path in `deploy/kubernetes/`. */
export const manifestText = (path: string): string =>
  readFileSync(join(projectRoot, 'deploy/kubernetes', path), 'utf8');
