/**
 * Runs Weave Net as a second pod network: each annotated pod gets an additional interface. The
 * primary network's files and rules, and the Node object, are left unchanged.
 *
 *   container runtime (NRI) ── pod starts ──┐
 *   Multus ── CNI plugin ───────────────────┼▶ CNI ADD ─▶ bridge port ─▶ reconcile ─▶ pod status
 *   reconcile ── pod has no interface ──────┘
 *
 * Reconciliation runs up to twice a second, and would eventually attach every pod on its own. The
 * runtime's Node Resource Interface (NRI) is used as well, so that a pod has its interface before
 * its first container starts.
 */

import { join } from 'node:path';
import { formatPodId } from '../../../lib/api/cni-endpoint.ts';
import { CNI_TIMEOUT_MS } from '../../../lib/api/transport.ts';
import type { Env } from '../../../lib/core/env.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { OPERATION_FAILED } from '../../../lib/core/problems.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import type { AttachedPodInterface } from '../../../workloads/cni/pod-network.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import type { KubernetesClient } from '../client/client.ts';
import { createEvent } from '../client/events.ts';
import type { WatchedResource } from '../client/resource-watcher.ts';
import { POD_NETWORK_ANNOTATION, type PodInterface } from '../client/second-network-annotation.ts';
import type { KubernetesConfig, NodeConfig } from '../options.ts';
import { type CriClient, findContainerRuntime, type Sandbox } from '../runtime/cri-client.ts';
import { NriClient, type NriListener } from '../runtime/nri-client.ts';
import {
  AnnotatedServiceCache,
  buildEndpointSlices,
  EndpointSliceWriter,
} from './endpoint-slices.ts';
import { type LocalPod, LocalPodCache } from './local-pod-cache.ts';
import { type PodInterfaceRequest, parseNetworkAnnotation } from './parse-annotation.ts';
import {
  MAX_CONCURRENT_API_REQUESTS,
  runWithConcurrencyLimit,
  setPodCondition,
} from './pod-api.ts';
import { type PodCniOperations, PodConnector } from './pod-connector.ts';
import { PodDnsRegistrar } from './pod-dns-registrar.ts';
import { LeakedAttachmentTracker, type PodReconcilePlan, PodReconciler } from './pod-reconciler.ts';

const RECONCILE_INTERVAL_MS = 500;
/**
 * The reconciliation interval when nothing has changed or the last attempt failed. Periodic
 * reconciliation detects pod interfaces that other software has removed.
 */
const IDLE_INTERVAL_MS = 5_000;
const SWEEP_INTERVAL_MS = 20_000;
const NRI_SOCKET = '1/root/run/nri/nri.sock';

/** The part of the node's context that this directory uses. It may not import ../node/. */
interface SecondNetworkContext {
  readonly config: NodeConfig;
  readonly kubernetes: KubernetesConfig;
  readonly client: KubernetesClient;
  readonly membership: { ownNode(): { readonly uid: string | undefined } | undefined };
  readonly env: Pick<Env, 'clock' | 'log'>;
}

export class SecondNetworkController implements NriListener {
  readonly #context: SecondNetworkContext;
  readonly #nri: NriClient;
  readonly #reconciler = new PodReconciler();
  readonly #leakTracker = new LeakedAttachmentTracker();
  readonly pods = new LocalPodCache(() => this.#scheduleReconcile());
  /** The resource kinds to watch while the router is running. */
  readonly watchedResources: readonly WatchedResource[];
  readonly #services = new AnnotatedServiceCache(() => this.#scheduleReconcile());
  readonly #sliceWriter: EndpointSliceWriter;
  /** The connector of the running router, or null while no router can attach pods. */
  #connector: PodConnector | null = null;
  /** The UIDs of the local pods that are currently being attached to the second network. */
  readonly #connectingPods = new Set<string>();
  /**
   * A queue that sends Kubernetes events one at a time, because a hundred pods may be attached
   * concurrently.
   */
  readonly #eventQueue = new SerialQueue();
  /**
   * Pod startup is delayed until the router is ready, and these callbacks resume it. There is one
   * callback for each waiting pod, and `begin` calls them all.
   */
  #startWaiters: (() => void)[] = [];
  #reconcileAtMs = Number.NEGATIVE_INFINITY;
  /** The number of pods that have requested an interface but don't have one yet. */
  waitingPodCount = 0;

  constructor(context: SecondNetworkContext) {
    const { config, client, env } = context;
    const { nodeName } = context.kubernetes;
    this.#context = context;
    this.#nri = new NriClient(join(config.procPath, NRI_SOCKET), env, this);
    this.#sliceWriter = new EndpointSliceWriter(client, nodeName);
    const fieldSelector = `spec.nodeName=${nodeName}`;
    this.watchedResources = [
      { path: '/api/v1/pods', fieldSelector, sink: this.pods },
      { path: '/api/v1/services', sink: this.#services },
    ];
  }

  /**
   * Connects to the container runtime's Node Resource Interface (NRI) to be notified when pods
   * start. Until `begin` is called, the start of any pod that requests a Weave Net interface is
   * delayed.
   */
  listen(): void {
    this.#nri.start();
  }

  /** Attaches pods until the router stops. Call this once the router can allocate addresses. */
  begin({
    cni,
    names,
    env,
    scope,
  }: Omit<FeatureContext, 'config'> & { readonly cni: PodCniOperations }): void {
    const { clock, health, scheduler } = env;
    const dnsRegistrar = names && new PodDnsRegistrar(names);
    this.#connector = new PodConnector(cni);
    scope.add('second network', () => {
      this.#connector = null;
    });
    for (const resume of this.#startWaiters.splice(0)) resume();
    this.#scheduleReconcile();
    const reconciliation = health.watchOperation((reason) =>
      OPERATION_FAILED.create(
        'pods/second network',
        `failed to update pod interfaces or names on the second network: ${reason}`,
      ),
    );
    scheduler.every(RECONCILE_INTERVAL_MS, 'reconcile pod interfaces', async () => {
      if (clock.nowMs() >= this.#reconcileAtMs)
        await reconciliation.attemptAsync(() => this.#reconcile(cni, dnsRegistrar));
    });
    scheduler.every(SWEEP_INTERVAL_MS, 'release leaked pod addresses', () =>
      this.#removeLeakedAttachments(cni),
    );
  }

  /** Stops attaching pods and disconnects from NRI, so that another process can take over. */
  close(): void {
    this.#connector = null;
    this.#nri.stop();
  }

  /**
   * The name and version of the container runtime, or an empty string if there is no NRI connection
   * to it. Without that connection, pods get their interface only after they have started.
   */
  get runtimeName(): string {
    return this.#nri.runtimeName ?? '';
  }

  handleConnected(): void {
    // Pods may have started while there was no connection.
    this.#scheduleReconcile();
  }

  async handlePodStarting(sandbox: Sandbox): Promise<void> {
    const known = this.pods.find(formatPodId(sandbox));
    const interfaceRequest = parseNetworkAnnotation(
      known?.annotation ?? sandbox.annotations.get(POD_NETWORK_ANNOTATION),
    );
    if (interfaceRequest === null || sandbox.netns === null) return;
    if (this.#connector === null) {
      await new Promise<void>((resolve) => this.#startWaiters.push(resolve));
    }
    const signal = AbortSignal.timeout(CNI_TIMEOUT_MS);
    await this.#connector?.connect(sandbox, interfaceRequest, signal);
    this.#scheduleReconcile();
  }

  handlePodStopped(sandbox: Sandbox): void {
    this.#connector?.disconnect(sandbox.id).catch((error: unknown) => {
      // Logging the error is enough, because nothing leaks. The kernel deletes the interface
      // together with the pod's network namespace, and `#removeLeakedAttachments` later releases
      // the address.
      const fields = { pod: `${sandbox.namespace}/${sandbox.name}`, error: errorText(error) };
      this.#context.env.log.warn('failed to detach a terminating pod', fields);
    });
  }

  #scheduleReconcile(): void {
    this.#reconcileAtMs = Number.NEGATIVE_INFINITY;
  }

  async #reconcile(cni: PodCniOperations, dnsRegistrar: PodDnsRegistrar | null): Promise<void> {
    const nowMs = this.#context.env.clock.nowMs();
    if (this.#connector === null || !this.pods.isComplete) return;
    const ownedInterfaces = await this.#resolveOwners(cni.connectedPods());
    const tasks = this.#reconciler.plan(this.pods.all, ownedInterfaces, nowMs);
    this.waitingPodCount = tasks.waitingPodCount;
    this.#reconcileAtMs = nowMs + (tasks.waitingPodCount > 0 ? 0 : IDLE_INTERVAL_MS);
    const results = await Promise.allSettled([
      this.#connectAll(tasks.podsToConnect),
      this.#writeConditions(tasks.statusUpdates),
      dnsRegistrar?.update(tasks.connectedPods),
      this.#writeEndpointSlices(tasks.connectedPods),
    ]);
    const errors = results.flatMap((result) =>
      result.status === 'rejected' ? [errorText(result.reason)] : [],
    );
    if (errors.length === 0) return;
    this.#reconcileAtMs = nowMs + IDLE_INTERVAL_MS;
    throw new Error(errors.join('; '));
  }

  /**
   * Fills in the `pod` field of any interface whose pod is unknown, by querying the container
   * runtime. The router itself records which pod owns an interface only when port security is
   * enabled.
   */
  async #resolveOwners(
    connected: readonly AttachedPodInterface[],
  ): Promise<readonly AttachedPodInterface[]> {
    if (connected.every(({ pod }) => pod !== '')) return connected;
    const sandboxes = await this.#findRuntime().sandboxes();
    const owners = new Map(sandboxes.map((sandbox) => [sandbox.id, formatPodId(sandbox)]));
    return connected.map((attached) => ({
      ...attached,
      pod: attached.pod || (owners.get(attached.containerId) ?? ''),
    }));
  }

  async #writeEndpointSlices(pods: PodReconcilePlan['connectedPods']): Promise<void> {
    const uid = this.#context.membership.ownNode()?.uid;
    // An empty list of Services would delete the slices that were written before a restart.
    if (uid === undefined || !this.#services.isComplete) return;
    const node = { name: this.#context.kubernetes.nodeName, uid };
    await this.#sliceWriter.write(buildEndpointSlices(this.#services.all, pods, node));
  }

  /**
   * Starts attaching the given pods without waiting for them, so that one slow allocation does not
   * delay the others.
   */
  async #connectAll(tasks: PodReconcilePlan['podsToConnect']): Promise<void> {
    const due = tasks.filter(({ pod }) => !this.#connectingPods.has(pod.uid));
    if (due.length === 0) return;
    const runtime = this.#findRuntime();
    const sandboxes = await runtime.sandboxes();
    const running = new Map(sandboxes.map((sandbox) => [formatPodId(sandbox), sandbox]));
    for (const { pod, interfaceRequest } of due) {
      const found = running.get(pod.runtimeUid);
      // Skip a pod that the container runtime doesn't list yet, because its primary network is
      // still being set up. The next reconciliation tries again.
      if (found !== undefined) void this.#connect(pod, interfaceRequest, found, runtime);
    }
  }

  async #connect(
    pod: LocalPod,
    interfaceRequest: PodInterfaceRequest,
    found: Omit<Sandbox, 'netns'>,
    runtime: CriClient,
  ): Promise<void> {
    const { clock, log } = this.#context.env;
    const name = `${pod.namespace}/${pod.name}`;
    this.#connectingPods.add(pod.uid);
    try {
      const sandbox = { ...found, netns: await runtime.sandboxNetns(found.id) };
      const signal = AbortSignal.timeout(CNI_TIMEOUT_MS);
      const interfaces = (await this.#connector?.connect(sandbox, interfaceRequest, signal)) ?? [];
      if (pod.hasStarted && interfaces.length > 0) this.#recordLateAttach(pod, interfaces);
    } catch (error) {
      const problem = errorText(error);
      if (this.#reconciler.handleFailure(pod.uid, problem, clock.nowMs())) {
        log.warn('failed to attach a pod to the second network', { pod: name, error: problem });
      }
    }
    this.#connectingPods.delete(pod.uid);
  }

  #findRuntime(): CriClient {
    const runtime = findContainerRuntime(this.#context.config.procPath);
    if (runtime === null) throw new Error("this node's container runtime was not found");
    return runtime.cri;
  }

  async #writeConditions(tasks: PodReconcilePlan['statusUpdates']): Promise<void> {
    await runWithConcurrencyLimit(
      tasks,
      MAX_CONCURRENT_API_REQUESTS,
      async ({ pod, condition }) => {
        await setPodCondition(this.#context.client, pod, condition);
        const { status, message } = condition;
        if (status === 'False') this.#recordEvent(pod, 'Warning', 'NetworkFailed', message ?? '');
        this.#reconciler.handleStatusWritten(pod.uid, condition, this.#context.env.clock.nowMs());
      },
    );
  }

  #recordLateAttach(pod: LocalPod, interfaces: readonly PodInterface[]): void {
    const names = interfaces.map(({ interface: name, ips }) => `${name} (${ips.join(', ')})`);
    const text = `the interface ${names.join(', ')} was added after the pod's containers had started`;
    this.#recordEvent(pod, 'Normal', 'NetworkLate', text);
  }

  /**
   * Records a Kubernetes event for a pod. A failure is logged but not retried, because the pod's
   * status carries the same information.
   */
  #recordEvent(pod: LocalPod, type: 'Normal' | 'Warning', reason: string, message: string): void {
    const { client, kubernetes, env } = this.#context;
    const { namespace, name, uid } = pod;
    const object = { apiVersion: 'v1', kind: 'Pod', namespace, name, uid };
    const add = () =>
      createEvent(client, { object, type, reason, message, nodeName: kubernetes.nodeName });
    this.#eventQueue.run('', add).catch((error: unknown) => {
      const fields = { pod: `${namespace}/${name}`, error: errorText(error) };
      env.log.warn('failed to record a Kubernetes event', fields);
    });
  }

  /**
   * Releases the addresses of pods that no longer exist. Multus and container runtimes sometimes
   * fail to report that a pod was deleted.
   */
  async #removeLeakedAttachments(cni: PodCniOperations): Promise<void> {
    const lost = this.#connector === null ? [] : cni.lostAttachments();
    if (lost.length === 0) return;
    const running = (await this.#findRuntime().sandboxes()).map(({ id }) => id);
    for (const ident of this.#leakTracker.findLeaked(
      lost,
      new Set(running),
      this.#context.env.clock.nowMs(),
    )) {
      await cni.discardAttachment(ident);
      this.#context.env.log.info('released the address of a terminated pod', {
        attachment: ident,
      });
    }
  }
}
