/**
 * Runs a kubeadm cluster on the test machine, without external network access. Weave Net is
 * installed from its own manifests. By default, the control plane runs on the gateway, which is not
 * a node.
 *
 *   gateway 198.51.100.100 ── br0 ┬─ node-1 198.51.100.1    and/or 2001:db8:51::/64
 *                                 ├─ node-2 198.51.100.2
 *                                 └─ NAT 198.51.100.3 ── node-3    with `lanOf`
 */

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Family, Ip } from '../../../lib/core/ip.ts';
import type { BackgroundProcess, Lab } from '../lab/lab.ts';
import { type RunOptions, type RunResult, run } from '../shell.ts';
import { projectRoot } from '../vectors.ts';
import { waitFor } from '../wait.ts';
import { ControlPlane, type ControlPlaneHost } from './control-plane.ts';
import { buildImages } from './images.ts';
import { addLan, GATEWAY_NUMBER, type Lan, NETWORKS } from './networks.ts';
import { ClusterNode } from './node.ts';
import { findProgram, type Programs, searchPath } from './programs.ts';

export const CHART = join(projectRoot, 'deploy/kubernetes/chart');
const START_LIMIT_MS = 120_000;

export interface ClusterOptions {
  /** Number of nodes. With 0, only the control plane runs, which starts within seconds. */
  readonly nodes: number;
  /** Number of additional machines, which are not booted. */
  readonly spares?: number;
  /** IP families of hosts, pods and Services, primary family first. Defaults to IPv4. */
  readonly families?: readonly Family[];
  /**
   * kubeadm's IPv4 `podSubnet`, which sets the Nodes' `podCIDRs` and kube-proxy's `clusterCIDR`.
   * With IPv6, fd00:10:244::/56 is added. By default there is none, as in kubeadm.
   */
  readonly podSubnet?: string;
  /** kubeadm's IPv4 `serviceSubnet`. Defaults to kubeadm's 10.96.0.0/12. */
  readonly serviceSubnet?: string;
  /** Top-level fields that replace those of kubeadm's ClusterConfiguration. */
  readonly clusterConfiguration?: object;
  /**
   * Whether the control plane runs on node-1, and stops and boots with it. That Node then has
   * kubeadm's control plane labels, but no taint.
   */
  readonly controlPlaneOnNode?: boolean;
  /**
   * Chooses the LAN of node N, to put it behind NAT. `addRouter` creates a machine at
   * 198.51.100.N, and returns its network namespace.
   */
  readonly lanOf?: (number: number, addRouter: () => string) => Lan;
  /** Names of nodes that run kube-proxy in nftables mode. The rest use iptables mode. */
  readonly nftables?: readonly string[];
  /** Names of nodes without any CNI plugin. */
  readonly bare?: readonly string[];
  /** The archive of the Weave Net image. By default, one is assembled from this checkout's build. */
  readonly productImage?: string;
  /** Builds additional images to load on every node, and returns the archive paths. */
  readonly images?: (folder: string) => readonly string[];
  /** Names of nodes with NRI disabled, so that the container runtime does not report pod starts. */
  readonly silent?: readonly string[];
  /** Whether router state is kept on a small tmpfs that a test can fill up. */
  readonly smallDisks?: boolean;
  /** Maximum number of pods on each node, besides kube-proxy. Defaults to 110. */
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
  /** Addresses of the gateway, one per IP family. That host is not a cluster node. */
  readonly addresses: readonly Ip[];
  readonly #lab: Lab;
  readonly #programs: Programs;
  readonly #netns: string;
  readonly #controlPlane: ControlPlane;

  private constructor(lab: Lab, programs: Programs, options: ClusterOptions) {
    this.#lab = lab;
    this.#programs = programs;
    const { families = [4], podSubnet, serviceSubnet = '10.96.0.0/12' } = options;
    const networks = families.map((family) => NETWORKS[family]);
    this.addresses = networks.map((network) => network.host(GATEWAY_NUMBER));
    this.#netns = lab.addNetns('gateway');
    const lan = addLan(lab, this.#netns, networks);
    const subnets = (ipv4: string, ipv6: string): string =>
      families.map((family) => (family === 4 ? ipv4 : ipv6)).join();
    const lans = Array.from({ length: options.nodes + (options.spares ?? 0) }, (_, index) => {
      const number = index + 1;
      const addNat = (): string => this.addMachine(`nat-${number}`, NETWORKS[4].host(number));
      return options.lanOf?.(number, addNat) ?? lan;
    });
    const isOnNode = options.controlPlaneOnNode ?? false;
    const host: ControlPlaneHost = {
      exec: (argv) => (isOnNode ? this.#firstNode.exec(argv) : this.run(argv)),
      start: (argv, label) => (isOnNode ? this.#firstNode : this).start(argv, label),
    };
    this.#controlPlane = new ControlPlane(join(lab.folder, 'kubernetes'), host, {
      address: isOnNode ? (lans[0]?.networks[0]?.host(1) as Ip) : this.address,
      nodeName: isOnNode ? 'node-1' : null,
      podSubnet: podSubnet === undefined ? '' : subnets(podSubnet, 'fd00:10:244::/56'),
      serviceSubnet: subnets(serviceSubnet, 'fd00:10:96::/112'),
      clusterConfiguration: options.clusterConfiguration ?? {},
      maxPods: options.maxPods ?? 110,
    });
    const imageFolder = join(lab.folder, 'images');
    const images =
      options.nodes === 0
        ? []
        : [
            ...buildImages(imageFolder, programs, options.productImage),
            ...(options.images?.(imageFolder) ?? []),
          ];
    const machines = lans.map((nodeLan, index) => {
      const number = index + 1;
      const name = `node-${number}`;
      return new ClusterNode(lab, programs, {
        name,
        number,
        lan: nodeLan,
        controlPlane: this.#controlPlane,
        images,
        proxyMode: options.nftables?.includes(name) ? 'nftables' : 'iptables',
        isBare: options.bare?.includes(name) ?? false,
        hasSmallDisk: options.smallDisks ?? false,
        isSilent: options.silent?.includes(name) ?? false,
      });
    });
    this.nodes = machines.slice(0, options.nodes);
    this.spares = machines.slice(options.nodes);
  }

  get #firstNode(): ClusterNode {
    return this.nodes[0] as ClusterNode;
  }

  /** The gateway's address in the cluster's primary IP family. */
  get address(): Ip {
    return this.addresses[0] as Ip;
  }

  /** Starts the control plane and the nodes, without installing a pod network. */
  static async start(lab: Lab, programs: Programs, options: ClusterOptions): Promise<Cluster> {
    const cluster = new Cluster(lab, programs, options);
    const waiting = [...cluster.nodes];
    await (options.controlPlaneOnNode ? waiting.shift()?.boot() : cluster.#controlPlane.start());
    await Promise.all(waiting.map((node) => node.boot()));
    await waitFor('all nodes', START_LIMIT_MS, async () => {
      const { stdout } = await cluster.kubectl('get', 'nodes', '-o', 'name');
      return stdout.split('\n').filter(Boolean).length === cluster.nodes.length;
    });
    await Promise.all(cluster.nodes.map((node) => node.waitProxyRules()));
    // No pod can be created before the controller manager has created this account.
    const hasAccount = async () => (await cluster.kubectl('get', 'sa', 'default')).code === 0;
    await waitFor('the default service account', START_LIMIT_MS, hasAccount);
    return cluster;
  }

  /**
   * Path of the administrator's kubeconfig. Its directory is the control plane's /etc/kubernetes,
   * with kubeadm's `pki/` and `manifests/`.
   */
  get kubeconfig(): string {
    return join(this.#controlPlane.folder, 'admin.conf');
  }

  /** Runs a command in the gateway's network namespace, outside the cluster. */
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

  /** Starts a background process on the gateway. */
  start(argv: readonly string[], label: string): BackgroundProcess {
    return this.#lab.start(this.#netns, argv, { label, env: { PATH: searchPath() } });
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

  /**
   * Waits until the DaemonSet has a ready pod on a node, and returns its name. The API server's
   * view lags behind the router by up to a probe period, so traffic may flow before that.
   */
  podOn(node: ClusterNode, name = 'weave-net'): Promise<string> {
    const find = async (): Promise<string | undefined> => {
      const pods = await this.pods('kube-system', `name=${name}`);
      return pods.find((pod) => pod.spec.nodeName === node.name && isReady(pod))?.metadata.name;
    };
    return waitFor(`a ready ${name} on ${node.name}`, START_LIMIT_MS, find, KUBECTL_INTERVAL_MS);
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

  /** Runs a phase of `kubeadm init` with the cluster's configuration, such as `addon coredns`. */
  runKubeadmPhase(phase: string): Promise<void> {
    return this.#controlPlane.runPhase(phase);
  }

  /** Kills the API server. The other components keep running. */
  stopApiServer(): Promise<void> {
    return this.#controlPlane.stop('kube-apiserver');
  }

  /** Starts the API server from `manifests/kube-apiserver.yaml`, and waits until it is ready. */
  startApiServer(): Promise<void> {
    return this.#controlPlane.startApiServer();
  }

  /** Backs up etcd's data, stopping the control plane during the copy. */
  backUp(): Promise<void> {
    return this.#controlPlane.backUp();
  }

  /**
   * Restores etcd from the copy made by `backUp`.
   * @param changes Number of dummy writes to make before the API server starts, to advance the
   *   revision.
   */
  restore(changes: number): Promise<void> {
    return this.#controlPlane.restore(changes);
  }
}

const idsOf = ({ status }: PodView): string[] =>
  (status.containerStatuses ?? []).flatMap(({ containerID }) => containerID ?? []);

const listOf = (items: readonly object[]): string =>
  JSON.stringify({ apiVersion: 'v1', kind: 'List', items });

/** Reads a Weave Net manifest. `path` is relative to `deploy/kubernetes/`. */
export const manifestText = (path: string): string =>
  readFileSync(join(projectRoot, 'deploy/kubernetes', path), 'utf8');
