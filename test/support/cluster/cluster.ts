/**
 * Runs a real Kubernetes cluster on the test machine, without external network access. Weave Net is
 * installed from its own manifests.
 *
 *   control plane 198.51.100.100 ── br0 ┬─ node-1 198.51.100.1    and/or
 *                                       └─ node-2 198.51.100.2 …  2001:db8:51::/64
 */
import { cpSync, mkdirSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { Family, Ip } from '../../../lib/core/ip.js';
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
const ETCD_URL = 'http://127.0.0.1:2379';
const START_LIMIT_MS = 120_000;

export interface ClusterOptions {
  /** Number of nodes. With 0, only the control plane runs, which starts within seconds. */
  readonly nodes: number;
  /** Number of additional machines, which are not booted. */
  readonly spares?: number;
  /** IP families of hosts, pods and Services, primary family first. Defaults to IPv4. */
  readonly families?: readonly Family[];
  /** Names of nodes that run kube-proxy in nftables mode. The rest use iptables mode. */
  readonly nftables?: readonly string[];
  /** Names of nodes without any CNI plugin. */
  readonly bare?: readonly string[];
  /** Builds additional images to load on every node, and returns the archive paths. */
  readonly images?: (folder: string) => readonly string[];
  /** Names of nodes with NRI disabled, so that the container runtime does not report pod starts. */
  readonly silent?: readonly string[];
  /** Whether router state is kept on a small tmpfs that a test can fill up. */
  readonly smallDisks?: boolean;
  /** Maximum number of pods on each node. Defaults to the kubelet's limit of 110. */
  readonly maxPods?: number;
}

/** The fields of `kubectl get pod -o json` that the tests use. */
export interface PodView {
  readonly metadata: { readonly name: string; readonly deletionTimestamp?: string };
  readonly spec: { readonly nodeName?: string; readonly hostNetwork?: boolean };
  readonly status: {
    readonly podIP?: string;
    readonly podIPs?: readonly { readonly ip: string }[];
    readonly conditions?: readonly {
      readonly type: string;
      readonly status: string;
      readonly lastTransitionTime?: string;
    }[];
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

/** Polling interval for kubectl. Each invocation costs about 0.1 s of CPU time. */
export const KUBECTL_INTERVAL_MS = 500;
/** Timeout of each `kubectl rollout status` call. It exceeds a router's startup time under load. */
const ROLLOUT_PAUSE_MS = 30_000;

export class Cluster {
  readonly nodes: readonly ClusterNode[];
  readonly spares: readonly ClusterNode[];
  readonly networks: readonly ClusterNetwork[];
  /** Addresses of the control plane host, one per IP family. That host is not a cluster node. */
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
    const places = Array.from({ length: options.nodes + (options.spares ?? 0) }, (_, index) => ({
      name: `node-${index + 1}`,
      addresses: this.networks.map((network) => network.host(index + 1)),
    }));
    makeCertificates({
      folder: this.#keys,
      server: this.addresses,
      service: this.networks.map(({ apiService }) => apiService),
      nodes: places,
    });
    const machines = places.map(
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
          maxPods: options.maxPods ?? 110,
          isSilent: options.silent?.includes(name) ?? false,
        }),
    );
    this.nodes = machines.slice(0, options.nodes);
    this.spares = machines.slice(options.nodes);
  }

  /** The control plane's address in the cluster's primary IP family. */
  get address(): Ip {
    return this.addresses[0] as Ip;
  }

  /** Starts the control plane and the nodes, without installing a pod network. */
  static async start(lab: Lab, programs: Programs, options: ClusterOptions): Promise<Cluster> {
    const cluster = new Cluster(lab, programs, options);
    await cluster.#startControlPlane();
    await Promise.all(cluster.nodes.map((node) => node.boot()));
    await waitFor('all nodes', START_LIMIT_MS, async () => {
      const { stdout } = await cluster.kubectl('get', 'nodes', '-o', 'name');
      return stdout.split('\n').filter(Boolean).length === cluster.nodes.length;
    });
    return cluster;
  }

  /** Path of the administrator's kubeconfig. */
  get kubeconfig(): string {
    return join(this.#keys, 'admin.conf');
  }

  /** Runs a command in the control plane's network namespace, outside the cluster. */
  run(argv: readonly string[], options: Omit<RunOptions, 'env'> = {}): Promise<RunResult> {
    const env = { PATH: searchPath(), KUBECONFIG: this.kubeconfig };
    return run(['ip', 'netns', 'exec', this.#netns, ...argv], { ...options, env });
  }

  /** Adds a non-cluster host to the nodes' LAN and returns its network namespace. */
  addMachine(name: string, address: string): string {
    const netns = this.#lab.addNetns(name);
    this.#lab.addVethPair({ netns: this.#netns, device: name }, { netns, device: 'eth0' }, 1500);
    this.#lab.ip(this.#netns, [`link set ${name} master br0`]);
    this.#lab.ip(netns, [
      `addr add ${address}/24 dev eth0`,
      `route add default via ${this.address}`,
    ]);
    return netns;
  }

  /** Starts a background process on the control plane host, which is also the nodes' gateway. */
  start(argv: readonly string[], label: string): BackgroundProcess {
    return this.#lab.start(this.#netns, argv, { label });
  }

  kubectl(...args: string[]): Promise<RunResult> {
    return this.run([this.#programs.kubectl, ...args]);
  }

  /** Runs kubectl and returns its output. Throws if kubectl fails. */
  async kubectlOk(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.kubectl(...args);
    if (code !== 0) throw new Error(`kubectl ${args.join(' ')} exited with ${code}: ${stderr}`);
    return stdout;
  }

  /** Runs a Helm command, such as `upgrade`, on the `weave-net` release. */
  helm(command: string, ...words: string[]): Promise<RunResult> {
    const program = findProgram('helm') ?? 'helm';
    return this.run([program, command, 'weave-net', ...words, '--namespace', 'kube-system']);
  }

  /** Runs a Helm command and throws if it fails. */
  async helmOk(command: string, ...words: string[]): Promise<void> {
    const { code, stderr } = await this.helm(command, ...words);
    if (code !== 0) throw new Error(`helm ${command} exited with ${code}: ${stderr}`);
  }

  /** Runs `kubectl apply` on a list of objects or on the text of a manifest. */
  async apply(objects: readonly object[] | string): Promise<void> {
    const input = typeof objects === 'string' ? objects : listOf(objects);
    const { code, stderr } = await this.run([this.#programs.kubectl, 'apply', '-f', '-'], {
      input,
    });
    if (code !== 0) throw new Error(`kubectl apply exited with ${code}: ${stderr}`);
  }

  async delete(manifests: string): Promise<void> {
    const argv = [this.#programs.kubectl, 'delete', '--ignore-not-found', '-f', '-'];
    const { code, stderr } = await this.run(argv, { input: manifests });
    if (code !== 0) throw new Error(`kubectl delete exited with ${code}: ${stderr}`);
  }

  /** Runs `uninstall.sh`, and keeps its rollout from stalling in the way that `waitRollout` does. */
  async runUninstallScript(): Promise<RunResult> {
    const annotate = ['annotate', '-n', 'kube-system', 'ds/weave-net-uninstall', '--overwrite'];
    const timer = setInterval(
      () => void this.kubectl(...annotate, `waited=${Date.now()}`),
      ROLLOUT_PAUSE_MS,
    );
    const script = join(projectRoot, 'deploy/kubernetes/uninstall.sh');
    return await this.run([script], { timeoutMs: START_LIMIT_MS }).finally(() =>
      clearInterval(timer),
    );
  }

  /** Completes the documented removal, after the manifest or the Helm release has been deleted. */
  async finishUninstall(): Promise<void> {
    const { code, stderr } = await this.runUninstallScript();
    if (code !== 0) throw new Error(`uninstall.sh exited with ${code}: ${stderr}`);
  }

  async pods(namespace: string, selector: string): Promise<readonly PodView[]> {
    const text = await this.kubectlOk('get', 'pods', '-n', namespace, '-l', selector, '-o', 'json');
    return (JSON.parse(text) as { items: PodView[] }).items;
  }

  /** Returns the name of the DaemonSet's ready pod on a node. Throws if there is none. */
  async podOn(node: ClusterNode, name = 'weave-net'): Promise<string> {
    const pods = await this.pods('kube-system', `name=${name}`);
    const found = pods.find((pod) => pod.spec.nodeName === node.name && isReady(pod));
    if (found === undefined) throw new Error(`${name} is not ready on ${node.name}`);
    return found.metadata.name;
  }

  /** Returns the IDs of the containers that the API server lists for a node. */
  async containersOn(node: ClusterNode): Promise<ReadonlySet<string>> {
    return new Set((await this.#podsOn(node)).flatMap(idsOf));
  }

  /**
   * Waits until all pods on a rebooted node are ready with new containers. Until the kubelet
   * reports in, the API server still shows the old status and addresses.
   * @param before The result of `containersOn` before the reboot.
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
   * Waits until every node has exactly one pod of the DaemonSet, and that pod is ready.
   *
   * The Kubernetes 1.36 controller can stall after a stale read from an old etcd (it logs "read
   * version … is not as new as written version"). Annotating the DaemonSet triggers another sync.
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

  /** Backs up etcd's data, stopping the control plane during the copy. */
  async backUp(): Promise<void> {
    await this.#stopControlPlane();
    const { folder } = this.#lab;
    cpSync(join(folder, 'etcd'), join(folder, 'backup'), { recursive: true });
    await this.#startControlPlane();
  }

  /**
   * Restores etcd from the copy made by `backUp`.
   * @param changes Number of dummy writes to make before the API server starts, to advance the
   *   revision.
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
      // Stop etcd last, and gracefully, so that it flushes its data.
      part.kill(part.logPath.endsWith('etcd.log') ? 'SIGTERM' : 'SIGKILL');
      await part.ended;
    }
  }

  async #writeDummyKeys(count: number): Promise<void> {
    const script = `for (let i = 0; i < ${count}; i += 1)
      await fetch('${ETCD_URL}/v3/kv/put', { method: 'POST', body: '{"key":"eA=="}' });`;
    await waitFor('the dummy keys to be written to etcd', START_LIMIT_MS, async () => {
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
      ...[`--listen-client-urls=${ETCD_URL}`, `--advertise-client-urls=${ETCD_URL}`],
      `--listen-peer-urls=${peers}`,
    ]);
    if (changes > 0) await this.#writeDummyKeys(changes);
    start('kube-apiserver', [
      ...[`--etcd-servers=${ETCD_URL}`, `--advertise-address=${this.address}`, '--bind-address=::'],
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

/** Reads a Weave Net manifest. `path` is relative to `deploy/kubernetes/`. */
export const manifestText = (path: string): string =>
  readFileSync(join(projectRoot, 'deploy/kubernetes', path), 'utf8');
