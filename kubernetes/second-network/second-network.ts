/**
 * A network for pods beside that of the cluster: those with an annotation get an interface on ours.
 * Nothing of the other network is touched, neither files nor rules nor the object of this node.
 *
 *   container runtime (NRI) ── a pod starts ──┐
 *   Multus ── CNI plugin ─────────────────────┤▶ CNI verbs ─▶ port ─▶ review ─▶ status of the pod
 *   API server ── pods without interface ─────┘                ▲
 *                        └────── every half second ────────────┘
 *
 * The review alone would do; the runtime's call makes the interface come before the first
 * container.
 */

import { join } from 'node:path';
import { CNI_TIMEOUT_MS } from '../../api/limits.js';
import type { ConnectedPod } from '../../cni/pod-network.js';
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import type { Scheduler } from '../../core/io/scheduler.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { NamesControl } from '../../workloads/names/names-control.js';
import type { ApiClient } from '../client/client.js';
import type { FollowedKind } from '../client/follower.js';
import { POD_NETWORK, type PodInterface } from '../client/second-network-annotation.js';
import { CriClient } from '../runtime/cri-client.js';
import { findRuntime } from '../runtime/find-runtime.js';
import { NriClient, type NriListener } from '../runtime/nri-client.js';
import type { Sandbox } from '../runtime/sandbox.js';
import { type PodConnections, PodConnector } from './connect-pods.js';
import { inParallel } from './in-parallel.js';
import { LostAttachments } from './lost-attachments.js';
import { type NodePod, NodePods } from './node-pods.js';
import { parseWish, type Wish } from './parse-annotation.js';
import { MAX_CALLS, PodApi } from './pod-api.js';
import { PodNames } from './pod-names.js';
import { PodReview, type PodTasks } from './pod-tasks.js';
import { NamedServices, slicesOf } from './service-slices.js';
import { SliceWriter } from './slice-writer.js';

const REVIEW_INTERVAL_MS = 500;
/** Without a change, and after a failure. Somebody may have removed an interface. */
const QUIET_MS = 5_000;
const SWEEP_INTERVAL_MS = 20_000;
const NRI_SOCKET = '1/root/run/nri/nri.sock';
/** Under which the runtime's log has this program. */
const PLUGIN_NAME = 'weave-net';

export interface SecondNetworkOptions {
  readonly nodeName: string;
  /** The host's /proc as mounted here. */
  readonly procPath: string;
}

export interface SecondNetworkDeps {
  readonly client: ApiClient;
  readonly env: Pick<Env, 'clock' | 'log' | 'health'>;
}

export class SecondNetwork implements NriListener {
  readonly #options: SecondNetworkOptions;
  readonly #deps: SecondNetworkDeps;
  readonly #api: PodApi;
  readonly #nri: NriClient;
  readonly #review = new PodReview();
  readonly #lost = new LostAttachments();
  readonly pods: NodePods;
  /** To be followed while the router runs. */
  readonly kinds: readonly FollowedKind[];
  readonly #services: NamedServices;
  readonly #slices: SliceWriter;
  #cni: PodConnections | null = null;
  #names: PodNames | null = null;
  #connector: PodConnector | null = null;
  /** Pods by uid. BOUNDED by the pods of a node. */
  readonly #connecting = new Set<string>();
  /** One after the other: a hundred pods may get an interface at once. */
  readonly #events = new SerialQueue();
  /** Pods whose start waits for the router. BOUNDED by the pods that start meanwhile. */
  #waiting: (() => void)[] = [];
  #lookAtMs = Number.NEGATIVE_INFINITY;
  #waitingPods = 0;

  constructor(options: SecondNetworkOptions, deps: SecondNetworkDeps) {
    const { nodeName, procPath } = options;
    this.#options = options;
    this.#deps = deps;
    this.#api = new PodApi(deps.client, nodeName);
    this.#nri = new NriClient(
      { name: PLUGIN_NAME, socketPath: join(procPath, NRI_SOCKET) },
      deps.env,
      this,
    );
    this.pods = new NodePods({
      changed: () => this.#lookSoon(),
      failing: (reason) => {
        const text = `the list of this node's pods may be out of date: ${reason}`;
        deps.env.health.set('pods of this node', reason && text);
      },
    });
    this.#slices = new SliceWriter(deps.client, nodeName);
    this.#services = new NamedServices(
      () => this.#lookSoon(),
      (reason) => {
        const text = `names of pods in the cluster may be out of date: ${reason}`;
        deps.env.health.set('services', reason && text);
      },
    );
    const fieldSelector = `spec.nodeName=${nodeName}`;
    this.kinds = [
      { path: '/api/v1/pods', fieldSelector, sink: this.pods },
      { path: '/api/v1/services', sink: this.#services },
    ];
  }

  /** From now on the container runtime tells when pods start. They wait for `begin`. */
  listen(): void {
    this.#nri.start();
  }

  /** The router gives addresses. */
  begin(cni: PodConnections, names: NamesControl | null, scheduler: Scheduler): void {
    this.#cni = cni;
    this.#names = names === null ? null : new PodNames(names);
    this.#connector = new PodConnector(cni);
    for (const go of this.#waiting.splice(0)) go();
    this.#lookSoon();
    scheduler.every(REVIEW_INTERVAL_MS, 'interfaces of pods', () => this.#look());
    scheduler.every(SWEEP_INTERVAL_MS, 'addresses of former pods', () => this.#sweep());
  }

  /** The router stops, and may start again. */
  end(): void {
    this.#cni = null;
    this.#connector = null;
  }

  /** Another process takes over. */
  close(): void {
    this.end();
    this.#nri.stop();
  }

  /**
   * The container runtime that tells when pods start; empty: none does, and they are found later.
   */
  get runtime(): string {
    return this.#nri.runtime ?? '';
  }

  /** Pods that ask for an interface and have none yet. */
  get waiting(): number {
    return this.#waitingPods;
  }

  handlePods(): void {
    // The review finds those without an interface.
    this.#lookSoon();
  }

  async handleRun(sandbox: Sandbox): Promise<void> {
    const known = this.pods.find(sandbox.uid);
    const wish = parseWish(known?.annotation ?? sandbox.annotations.get(POD_NETWORK));
    if (wish === null || sandbox.netns === null) return;
    if (this.#connector === null) {
      await new Promise<void>((resolve) => this.#waiting.push(resolve));
    }
    const signal = AbortSignal.timeout(CNI_TIMEOUT_MS);
    await this.#connector?.connect(sandbox, wish, signal);
    this.#lookSoon();
  }

  handleStop(sandbox: Sandbox): void {
    this.#connector?.disconnect(sandbox.id).catch((error: unknown) => {
      // It goes with the pod's network namespace, and its address by the sweep.
      const fields = { pod: `${sandbox.namespace}/${sandbox.name}`, error: errorText(error) };
      this.#deps.env.log.warn('could not disconnect a pod that ends', fields);
    });
  }

  #lookSoon(): void {
    this.#lookAtMs = Number.NEGATIVE_INFINITY;
  }

  async #look(): Promise<void> {
    const { clock, health } = this.#deps.env;
    const nowMs = clock.nowMs();
    if (nowMs < this.#lookAtMs || this.#cni === null || !this.pods.isComplete) return;
    const filed = await this.#filed(this.#cni.connectedPods());
    const tasks = this.#review.due(this.pods.all, filed, nowMs);
    this.#waitingPods = tasks.waiting;
    this.#lookAtMs = nowMs + (tasks.waiting > 0 ? 0 : QUIET_MS);
    const results = await Promise.allSettled([
      this.#connectAll(tasks.connect),
      this.#tellAll(tasks.tell),
      this.#names?.update(tasks.connected),
      this.#nameInCluster(tasks.connected),
    ]);
    const faults = results.flatMap((one) => (one.status === 'rejected' ? [one.reason] : []));
    const text = 'pods on the second network, or their names, are not up to date';
    health.set(
      'second network',
      faults.map((fault) => `${text}: ${errorText(fault)}`),
    );
    if (faults.length > 0) this.#lookAtMs = nowMs + QUIET_MS;
  }

  /** Where ports have no rules, only the container runtime knows whose they are. */
  async #filed(connected: readonly ConnectedPod[]): Promise<readonly ConnectedPod[]> {
    if (connected.every(({ pod }) => pod !== '')) return connected;
    const sandboxes = await this.#findRuntime().sandboxes();
    const owners = new Map(sandboxes.map(({ id, uid }) => [id, uid]));
    return connected.map((one) => ({
      ...one,
      pod: one.pod || (owners.get(one.containerId) ?? ''),
    }));
  }

  async #nameInCluster(pods: PodTasks['connected']): Promise<void> {
    const services = this.#services.all;
    const node = await this.#slices.node();
    await this.#slices.write(slicesOf(services, pods, node));
  }

  /** Ends when all have begun: an address may be waited for, which must not delay other pods. */
  async #connectAll(tasks: PodTasks['connect']): Promise<void> {
    const due = tasks.filter(({ pod }) => !this.#connecting.has(pod.uid));
    if (due.length === 0) return;
    const runtime = this.#findRuntime();
    const running = new Map((await runtime.sandboxes()).map((one) => [one.uid, one]));
    for (const { pod, wish } of due) {
      const found = running.get(pod.runtimeUid);
      // Else the runtime is still making its own network.
      if (found !== undefined) void this.#connect(pod, wish, found, runtime);
    }
  }

  async #connect(
    pod: NodePod,
    wish: Wish,
    found: Omit<Sandbox, 'netns'>,
    runtime: CriClient,
  ): Promise<void> {
    const { clock, log } = this.#deps.env;
    const name = `${pod.namespace}/${pod.name}`;
    this.#connecting.add(pod.uid);
    try {
      const sandbox = { ...found, netns: await runtime.netnsOf(found.id) };
      const signal = AbortSignal.timeout(CNI_TIMEOUT_MS);
      const interfaces = (await this.#connector?.connect(sandbox, wish, signal)) ?? [];
      if (pod.hasStarted && interfaces.length > 0) this.#tellLate(pod, interfaces);
    } catch (error) {
      const fault = errorText(error);
      if (this.#review.handleFailure(pod.uid, fault, clock.nowMs())) {
        log.warn('a pod gets no interface', { pod: name, error: fault });
      }
    }
    this.#connecting.delete(pod.uid);
  }

  #findRuntime(): CriClient {
    const runtime = findRuntime(this.#options.procPath);
    const fault = 'pods get no interface: the container runtime of this node was not found';
    this.#deps.env.health.set('container runtime of pods', runtime === null ? fault : null);
    if (runtime === null) throw new Error(fault);
    return new CriClient(runtime.socketPath);
  }

  async #tellAll(tasks: PodTasks['tell']): Promise<void> {
    await inParallel(tasks, MAX_CALLS, async ({ pod, condition }) => {
      await this.#api.setCondition(pod, condition);
      const { status, message } = condition;
      if (status === 'False') this.#tell(pod, 'Warning', 'NetworkFailed', message ?? '');
      this.#review.handleTold(pod.uid, condition, this.#deps.env.clock.nowMs());
    });
  }

  #tellLate(pod: NodePod, interfaces: readonly PodInterface[]): void {
    const names = interfaces.map(({ interface: name, ips }) => `${name} (${ips.join(', ')})`);
    const text = `${names.join(', ')} came after the pod's containers had started`;
    this.#tell(pod, 'Normal', 'NetworkLate', text);
  }

  /** The pod's status says the same, and is written until the API server takes it. */
  #tell(pod: NodePod, type: 'Normal' | 'Warning', reason: string, text: string): void {
    const add = (): Promise<void> => this.#api.addEvent(pod, type, reason, text);
    this.#events.run('', add).catch((error: unknown) => {
      const fields = { pod: `${pod.namespace}/${pod.name}`, error: errorText(error) };
      this.#deps.env.log.warn('the API server did not take an event', fields);
    });
  }

  /** Plugins and runtimes sometimes say nothing about the end of a pod. */
  async #sweep(): Promise<void> {
    const cni = this.#cni;
    const lost = cni?.lost() ?? [];
    if (cni === null || lost.length === 0) return;
    const running = (await this.#findRuntime().sandboxes()).map(({ id }) => id);
    for (const ident of this.#lost.due(lost, new Set(running), this.#deps.env.clock.nowMs())) {
      await cni.discard(ident);
      this.#deps.env.log.info('released the address of a pod that has ended', {
        attachment: ident,
      });
    }
  }
}
