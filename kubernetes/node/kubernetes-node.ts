/**
 * `weaver --kubernetes`: what a node of a cluster needs beside its router.
 *
 *   prepare  stand by? ─▶ password ─▶ is the stored state from here? ─▶ peers ─▶ the router starts
 *   start    record of peers, set-up ─▶ upkeep                                ◀─ it has started
 */

import { readlinkSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { DEFAULT_SOCKET_PATH } from '../../api/defaults.js';
import type { Feature } from '../../api/feature.js';
import { httpTransport } from '../../api/io/http-transport.js';
import { CHANGE_TIMEOUT_MS } from '../../api/limits.js';
import type { ReportPodNetwork } from '../../api/report.js';
import { RouterClient } from '../../api/router-client.js';
import { EXPOSED_TARGET } from '../../api/workloads.js';
import type { Env } from '../../core/env.js';
import { errorText, WeaveError } from '../../core/errors.js';
import type { Scheduler } from '../../core/io/scheduler.js';
import { FAMILIES, type Family, familyOf, toIp } from '../../core/ip.js';
import type { Logger } from '../../core/log.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { StateLock } from '../../host/state-lock.js';
import { ownAddresses } from '../../sys/netlink/rtnetlink.js';
import { ApiClient } from '../client/client.js';
import { ApiFollower, type FollowedKind } from '../client/follower.js';
import type { Environment, KubernetesConfig } from '../options.js';
import { checkRange } from '../second-network/cluster-ranges.js';
import type { PodConnections } from '../second-network/connect-pods.js';
import { SecondNetwork } from '../second-network/second-network.js';
import { ClusterApi } from './cluster-api.js';
import { ClusterMember } from './cluster-member.js';
import { findHostFiles, type HostFiles } from './host-files.js';
import {
  mayReturn,
  type PasswordContext,
  providePassword,
  watchPassword,
} from './provide-password.js';
import { raiseCpuShare } from './raise-cpu-share.js';
import { ReadyFile } from './ready-file.js';
import type { NodeConfig, NodeRouter } from './router-interface.js';
import { serviceFault } from './service-range-overlap.js';
import { missingRouters, setUpNode, setUpSecondNetwork, until } from './set-up.js';
import { StoredOrigin } from './stale-state-check.js';
import { Standby, type SuccessorState } from './standby.js';
import { Upkeep } from './upkeep.js';

const STARTING = 'the router is starting';
const READY_INTERVAL_MS = 5_000;
const MEMBERS_INTERVAL_MS = 10_000;
const UPKEEP_INTERVAL_MS = 30_000;
const STANDBY_POLL_MS = 1_000;
/** After this time the router starts without the list of nodes. */
const PEERS_TIMEOUT_MS = 10_000;
/** The manifests give a pod 30 seconds to end, of which the router needs some itself. */
export const SUCCESSOR_LIMIT_MS = 20_000;
/** In one line of the log. */
const MAX_NAMED_NODES = 20;

export interface NodeDeps {
  readonly processEnv: Environment;
  /** A node is prepared before the router exists, so it gets the scheduler only in `start`. */
  readonly env: Omit<Env, 'scheduler'>;
}

/** What `prepareNode` has found and made. */
interface Parts extends NodeDeps {
  readonly config: NodeConfig;
  readonly kubernetes: KubernetesConfig;
  readonly client: ApiClient;
  readonly host: Promise<HostFiles>;
  readonly api: ClusterApi;
  readonly member: ClusterMember;
  readonly readyFile: ReadyFile;
  readonly passwords: PasswordContext;
  /** null: ours is the cluster's only network. */
  readonly second: SecondNetwork | null;
  /** Secret; empty: none. */
  readonly password: string;
  /**
   * What the manifests leave open: the password, the peers, and how many hosts divide the range.
   * Secret.
   */
  readonly variables: Environment;
}

/** Resolves when a router may start. @throws {WeaveError} `api-access` */
export async function prepareNode(
  config: NodeConfig,
  kubernetes: KubernetesConfig,
  { processEnv, env }: NodeDeps,
): Promise<KubernetesNode> {
  const { log } = env;
  const { nodeName, followsNodes, passwordSecret } = kubernetes;
  // The router of another pod, if there is one.
  const socket = { kind: 'unix', path: config.socketPath ?? DEFAULT_SOCKET_PATH } as const;
  const running = new RouterClient(httpTransport([socket]));
  const readyFile = new ReadyFile();
  const wasReady = readyFile.isReady;
  // The router of this pod has just failed, so every moment counts.
  const isRestart = wasReady && !readyFile.isStandby;
  if (readyFile.isStandby) await standBy(running, { config, readyFile, env });
  readyFile.write(STARTING);
  await raiseCpuShare(config.procPath, log);
  // A router that starts again doesn't wait for the container runtime, which may hang.
  const host = findHostFiles(config, processEnv, log);
  // Either shows it, if a volume is another one than before.
  const lock = new StateLock(config, env);
  const isServed = async (): Promise<boolean> => !lock.isFree() || (await running.isRunning());
  const isFirst = !isRestart && !(await isServed());
  if (kubernetes.isSecond) (await host).expectOtherNetwork();
  else if (isFirst && (await (await host).suspendConflist())) {
    log.info('this host has booted; new pods wait until its router is ready');
  }
  const client = new ApiClient(processEnv);
  const api = new ClusterApi(client);
  const origin = new StoredOrigin(nodeName, { host, api, log });
  const member = new ClusterMember(
    { nodeName, followsNodes, otherPeers: config.peers },
    {
      api,
      env,
      onListed: (peer, record) => {
        origin.note(peer, record).catch((error: unknown) => {
          log.warn('could not store the peer name of this node', { error: errorText(error) });
        });
      },
    },
  );
  // The router will do that itself.
  const follower = new ApiFollower(client, member.kinds, env);
  follower.start();
  const nodes = () => member.peers(PEERS_TIMEOUT_MS);
  const passwords = { secret: passwordSecret, api, nodes, running, log };
  const password = processEnv['WEAVE_PASSWORD'] ?? (await providePassword(passwords, wasReady));
  if (!isRestart && !(await isServed())) await origin.check();
  if (!isRestart) {
    const isBeside = await isServed();
    await until('this node can have a router', { log, sleep }, async () => {
      const isKnown = (await nodes()) !== null;
      const fault = startFault({ isBeside, isKnown, config, processEnv, nodeName, member });
      if (fault !== null) readyFile.write(fault);
      return fault;
    });
  }
  const isAsked = followsNodes && !isRestart;
  const peers = isAsked ? await nodes() : null;
  if (isAsked && peers === null) {
    log.warn('list of nodes not available; connecting to the peers of the last run');
  }
  tellUnreachable(member, log);
  await follower.stop();
  if (kubernetes.isSecond && !isRestart && config.ipam !== null) {
    const told = await api.serviceRanges().catch(() => []);
    const services = [...told, processEnv['KUBERNETES_SERVICE_HOST'] ?? ''];
    checkRange(config.ipam.universe, { ...member.ranges(), services });
  }
  const second = kubernetes.isSecond
    ? new SecondNetwork({ nodeName, procPath: config.procPath }, { client, env })
    : null;
  second?.listen();
  const variables: Record<string, string> = { WEAVE_PASSWORD: password };
  if (peers !== null) {
    variables['KUBE_PEERS'] = peers.join(' ');
    variables['IPALLOC_INIT'] = processEnv['IPALLOC_INIT'] || `consensus=${member.routerCount()}`;
  }
  const made = { client, host, api, member, readyFile, passwords, second, password, variables };
  return new KubernetesNode({ config, kubernetes, processEnv, env, ...made });
}

/** Without them, no pod could get an interface. */
function hostFault(procPath: string): string | null {
  try {
    readlinkSync(`${procPath}/1/ns/net`);
    return null;
  } catch (error) {
    return `the processes of the node are not visible in ${procPath}: ${errorText(error)}`;
  }
}

/** @returns what must be put right before a router starts here, in a sentence; null: nothing. */
function startFault({
  isBeside,
  isKnown,
  config,
  processEnv,
  nodeName,
  member,
}: Pick<Parts, 'config' | 'processEnv' | 'member'> & {
  /** The router of another pod serves this node. */
  readonly isBeside: boolean;
  /** The API server has told which nodes there are. */
  readonly isKnown: boolean;
  readonly nodeName: string;
}): string | null {
  const fault = hostFault(config.procPath);
  if (fault !== null) return fault;
  // Without the API server a node goes on with what it has, and that is the running router.
  if (!isKnown) return isBeside ? 'the API server does not answer' : null;
  const node = member.ownNode();
  // The others would take over its addresses, as those of a deleted node.
  if (node === undefined) return `the cluster has no node "${nodeName}"`;
  const own = ownAddresses();
  if (node.internal.length > 0 && !node.internal.some((address) => own.includes(address))) {
    return (
      `this pod is not in the network of the node "${nodeName}", whose address is ` +
      `${node.internal.join(' and ')}; it needs "hostNetwork: true" and HOSTNAME from spec.nodeName`
    );
  }
  return config.kubernetes?.isSecond
    ? null
    : serviceFault(processEnv['KUBERNETES_SERVICE_HOST'], config.ipam, own);
}

/**
 * Resolves when the router that has taken over has failed. If this process ended, the kubelet would
 * start another one, which would take over again.
 */
async function standBy(
  running: RouterClient,
  { config, readyFile, env }: Pick<Parts, 'config' | 'readyFile' | 'env'>,
): Promise<void> {
  const { clock, log } = env;
  log.info('another router has taken over; waiting as its standby');
  const lock = new StateLock(config, env);
  const state = async (): Promise<SuccessorState> => {
    // Its kernel releases it, however it ended.
    if (lock.isFree()) return 'ended';
    if (!(await running.isRunning())) return 'silent';
    return (await running.notReady().catch(errorText)) === null ? 'ready' : 'not-ready';
  };
  const standby = new Standby(readyFile.isReady, clock.nowMs());
  let reason: string | null = null;
  for (; reason === null; reason = standby.handleAnswer(await state(), clock.nowMs())) {
    readyFile.standBy();
    await sleep(STANDBY_POLL_MS);
  }
  log.warn('this router starts again and takes over', { reason });
}

function tellUnreachable(member: ClusterMember, log: Logger): void {
  const nodes = member.unreachable();
  if (nodes.length === 0) return;
  const text =
    'this node cannot call these, which have no address yet, its own, or only one of the other ' +
    'family (IPv4 or IPv6)';
  log.warn(`${text}; the option --node-ip of kubelets sets them`, {
    nodes: nodes.slice(0, MAX_NAMED_NODES).join(' '),
    count: nodes.length,
  });
}

interface NodeStartDeps {
  readonly cni: PodConnections;
  /** The peer name of the router. */
  readonly name: PeerName;
  readonly env: Env;
}

interface SetUpParts {
  readonly router: NodeRouter;
  readonly notReady: () => Promise<string | null>;
  readonly pause: (ms: number) => Promise<void>;
  readonly scheduler: Scheduler;
  readonly signal: AbortSignal;
}

export class KubernetesNode {
  readonly #parts: Parts;
  /** null: the router is starting. */
  #router: NodeRouter | null = null;
  #isSetUp = false;
  #isLeaving = false;
  /** Of all that belongs to the router that runs now. */
  #end = new AbortController();

  /** @param parts from `prepareNode`. */
  constructor(parts: Parts) {
    this.#parts = parts;
  }

  get client(): ApiClient {
    return this.#parts.client;
  }

  /** The router follows them while it runs. */
  get kinds(): readonly FollowedKind[] {
    const { member, second } = this.#parts;
    return [...member.kinds, ...(second?.kinds ?? [])];
  }

  get variables(): Environment {
    return this.#parts.variables;
  }

  /**
   * In which its pods get addresses: those of the node's own, and that of the services. Both until
   * the node is known, and on a second network, which has little to do with those.
   */
  get podFamilies(): readonly Family[] {
    const { member, processEnv, second } = this.#parts;
    if (second !== null) return FAMILIES;
    const ofNode = member.ownNode()?.families ?? [];
    const service = toIp(processEnv['KUBERNETES_SERVICE_HOST'] ?? '');
    return FAMILIES.filter(
      (family) =>
        ofNode.length === 0 ||
        ofNode.includes(family) ||
        (service !== null && familyOf(service) === family),
    );
  }

  /** @param peer MAC form. @returns the node of the cluster that it is; null: it is none. */
  nodeOf(peer: string): string | null {
    return this.#parts.member.nodeOf(peer);
  }

  /** Returns the feature that reports `PodNetwork`, which is available before `start`. */
  podNetwork(pods: PodConnections): Feature {
    return { report: () => ({ extras: { PodNetwork: this.#reportPods(pods) } }) };
  }

  #reportPods(pods: PodConnections): ReportPodNetwork {
    const { second } = this.#parts;
    const connected = new Set(pods.connectedPods().map(({ containerId }) => containerId)).size;
    if (second === null) return { Role: 'only', Pods: connected, Waiting: 0, Runtime: '' };
    return { Role: 'second', Pods: connected, Waiting: second.waiting, Runtime: second.runtime };
  }

  /**
   * Joins the cluster and sets up the node, once the router has started. It is called again if the
   * router restarts under another peer name.
   * @returns The feature that ends this work when the router stops.
   */
  start(router: NodeRouter, { cni: pods, name, env: { scheduler } }: NodeStartDeps): Feature {
    this.#router = router;
    this.#end = new AbortController();
    const { signal } = this.#end;
    this.#parts.member.join(formatPeerName(name), router.peers, this.#parts.password !== '');
    scheduler.every(READY_INTERVAL_MS, 'readiness', () => this.#tellReadiness());
    scheduler.every(MEMBERS_INTERVAL_MS, 'members of the network', () =>
      this.#reviewMembers(router),
    );
    this.#setUp(router, pods, scheduler, signal).catch((error: unknown) => {
      if (!signal.aborted) throw error;
    });
    return { stop: () => this.#stop() };
  }

  #stop(): void {
    this.#end.abort();
    this.#parts.second?.end();
    this.#parts.member.leave();
    this.#router = null;
    this.#isSetUp = false;
  }

  /** A router of another pod takes over. The next process of this pod stands by. */
  handOver(): void {
    this.#parts.second?.close();
    this.#parts.readyFile.standBy();
  }

  /**
   * This process is told to end. Resolves when it should: the controller of the DaemonSet deletes a
   * pod that isn't ready as soon as its replacement exists, which hasn't started then. So the
   * router goes on until that one takes over, or for SUCCESSOR_LIMIT_MS.
   */
  async untilReplaced(): Promise<void> {
    const { api, kubernetes, env } = this.#parts;
    const { log } = env;
    if (this.#isLeaving) return;
    this.#isLeaving = true;
    // Without an answer it ends, as when its pod is deleted for good.
    if (!(await api.isReplaced(kubernetes.nodeName).catch(() => false))) return;
    log.info('this pod is being replaced; its router goes on until the new one is up');
    await sleep(SUCCESSOR_LIMIT_MS);
  }

  /** Those whose nodes are gone leave, and this one comes back if it was left out. */
  async #reviewMembers(router: NodeRouter): Promise<void> {
    const { member, passwords, env } = this.#parts;
    const { log } = env;
    const { members } = router;
    if (members === null) return;
    await member.removeGone(members);
    if (!(await mayReturn(members, passwords))) return;
    log.warn(
      'the others refuse this node, and the mesh has a new password; starting again with it',
    );
    // The kubelet starts the container again, which reads the secret.
    router.stop();
  }

  async #tellReadiness(): Promise<void> {
    const { readyFile } = this.#parts;
    const health = this.#router?.reporter.health;
    // The controller replaces pods that aren't ready. So once this one serves its node, what is
    // wrong with others must not count: they would take it with them.
    const state = this.#isSetUp ? health?.serves() : await health?.ready();
    const { ok, text } = state ?? { ok: false, text: STARTING };
    if (readyFile.isStandby) return;
    if (ok) readyFile.write(this.#isSetUp ? null : 'the node is being set up');
    else readyFile.write(text);
  }

  async #setUp(
    router: NodeRouter,
    pods: PodConnections,
    scheduler: Scheduler,
    signal: AbortSignal,
  ): Promise<void> {
    const { second, member, passwords, env } = this.#parts;
    const { health, log } = env;
    const pause = (ms: number): Promise<void> => sleep(ms, undefined, { signal });
    const notReady = async (): Promise<string | null> => {
      const { ok, text } = await router.reporter.health.ready();
      return ok ? null : text;
    };
    if (second === null) await this.#setUpPrimary({ router, notReady, pause, scheduler, signal });
    else {
      await setUpSecondNetwork({ router: { notReady }, cluster: member, log, sleep: pause });
      const host = await this.#parts.host;
      const install = async (): Promise<void> =>
        health.set('Multus', await host.installForMultus());
      scheduler.every(UPKEEP_INTERVAL_MS, 'CNI plugin for Multus', install, true);
      second.begin(pods, router.names, scheduler);
    }
    this.#isSetUp = true;
    await this.#tellReadiness();
    // One whose password the others refuse never gets here, and must not store it.
    await watchPassword(router.members, passwords, () => member.nodeCount(), pause);
  }

  /** Ours is the cluster's network. */
  async #setUpPrimary({ router, notReady, pause, scheduler, signal }: SetUpParts): Promise<void> {
    const { kubernetes, api, member, env } = this.#parts;
    const { log } = env;
    const { nodeName } = kubernetes;
    const host = await this.#parts.host;
    const networkAvailable = (address: string) => api.networkAvailable(nodeName, address);
    const exposed = await setUpNode(kubernetes, {
      router: {
        notReady,
        expose: async (cidr) => {
          const limit = AbortSignal.any([signal, AbortSignal.timeout(CHANGE_TIMEOUT_MS)]);
          const options = { masquerade: true, signal: limit };
          return await router.attachments
            .expose(cidr === null ? [] : [cidr], options)
            .catch(async (error) => {
              const reason = missingRouters((await router.reporter.report()).IPAM ?? null);
              throw reason === null ? error : new WeaveError('too-few-nodes', reason);
            });
        },
      },
      host,
      cluster: {
        notListed: () => member.notListed(),
        clash: () => member.clash(),
        networkAvailable,
      },
      log,
      sleep: pause,
    });
    const upkeep = new Upkeep({
      host,
      router: {
        notReady,
        workloadAddresses: async () => {
          const attachments = await router.attachments.list();
          return attachments.flatMap(({ target, cidrs }) =>
            target === EXPOSED_TARGET ? [] : cidrs,
          );
        },
        hide: async (cidr) => void (await router.attachments.hide([cidr])),
      },
      cluster: { node: () => member.ownNode(), networkAvailable },
      exposed,
      env,
    });
    for (const [name, check] of Object.entries(upkeep.checks)) {
      scheduler.every(UPKEEP_INTERVAL_MS, name, check);
      // At once, as the next set-up has to know what this one has given to the bridge.
      await check().catch(() => {});
    }
  }
}
