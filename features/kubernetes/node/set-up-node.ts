/**
 * Sets up a node for pods. The steps run in order: wait until the router is ready and enforcing
 * network policies, register in the cluster record, give the bridge an address, install the routes
 * to the other nodes, wait while this node alone is cut off after a boot, install the CNI plugin
 * and its configuration, and clear the node's NetworkUnavailable condition.
 *
 * A failed step is retried until it succeeds. Meanwhile, running pods keep their network and new
 * pods wait.
 */

import { setTimeout as delay } from 'node:timers/promises';
import { nextBackoffMs } from '../../../lib/core/backoff.ts';
import { errorCode, errorText } from '../../../lib/core/errors.ts';
import { derive, untracked } from '../../../lib/core/facts.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { FIREWALL_BLOCKS } from '../../../lib/core/problems.ts';
import { sh } from '../../../lib/core/shell.ts';
import { PODS_BLOCKED } from '../problems.ts';
import type { SecondNetworkController } from '../second-network/second-network-controller.ts';
import { type RunContext, watchCheck } from './context.ts';
import { monitorIsolation } from './isolation-monitor.ts';
import type { NodeFileManager } from './node-file-manager.ts';
import {
  exposeBridge,
  findNotReadyReason,
  NodeMaintenance,
  recreateDetachedPods,
} from './node-maintenance.ts';
import { followNodeRoutes, listAddressesToAnnounce } from './node-routes.ts';
import type { PodRange } from './pod-range.ts';

const READY_INTERVAL_MS = 5_000;
const MAINTENANCE_INTERVAL_MS = 30_000;
/** Renumbering has several steps, and the checks must not run between them. */
const RENUMBERING_DELAY_MS = 1_000;
/** A setup that takes longer than this is reported as a problem. */
const STUCK_AFTER_MS = 10_000;
/** Backoff for a failed setup step. It is short, because new pods are waiting. */
const RETRY_BACKOFF = { firstMs: 250, maxMs: 5_000 };
const CONDITION_WAIT_MS = 500;
/**
 * Maximum number of times to check whether this node has been added to the `weave-net` ConfigMap.
 * After that, setup continues without the entry, but still waits for the check of the peer name.
 */
const REGISTRATION_ATTEMPTS = 60;
/**
 * Maximum number of times that a node which has just booted checks for an answer from its peers. It
 * covers the first dials, which show whether the peers reject this node.
 */
const FIRST_DIAL_ATTEMPTS = 30;

/** Describes how a step waits. */
export interface Waiter {
  readonly log: Logger;
  readonly sleep: (ms: number) => Promise<void>;
  /** Called with a description of what the step is currently waiting for. */
  readonly onWait?: (description: string) => void;
}

/** Sets up the node during one run of the router, maintains it, and reports the pod's readiness. */
export class NodeSetup {
  readonly #context: RunContext;
  readonly #waiter: Waiter;
  #isSetUp = false;
  /** What the setup is waiting for, or null if it is finished or waits only for the router. */
  #wait: string | null = null;

  constructor(context: RunContext) {
    const { env, signal } = context;
    this.#context = context;
    this.#waiter = {
      log: env.log,
      sleep: (ms) => delay(ms, undefined, { signal }),
      onWait: (description) => {
        this.#wait = description;
      },
    };
  }

  /** Resolves when the node is set up, or when the router has stopped. */
  async run(podRange: PodRange, secondNetwork: SecondNetworkController | null): Promise<void> {
    const { client, env, signal } = this.#context;
    const { clock, health, scheduler } = env;
    const stuckAtMs = clock.nowMs() + STUCK_AFTER_MS;
    health.watch(() => {
      if (this.#wait === null || clock.nowMs() < stuckAtMs) return null;
      const text = `node setup has not finished: ${this.#wait}`;
      return PODS_BLOCKED.create('pods/setup', text, client.tokenAdvice);
    });
    scheduler.every(READY_INTERVAL_MS, 'readiness', () => this.#updateReadiness());
    try {
      if (secondNetwork === null) await this.#setUpPrimary(podRange);
      else await this.#setUpSecondary(secondNetwork);
      this.#wait = null;
      this.#isSetUp = true;
      await this.#updateReadiness();
    } catch (error) {
      if (!signal.aborted) throw error;
    }
  }

  /** Returns what the setup is waiting for, or null if that is unknown. */
  async delayReason(): Promise<string | null> {
    return (await findNotReadyReason(this.#context)) ?? this.#wait;
  }

  async #updateReadiness(): Promise<void> {
    const { readinessFile, reporter, signal } = this.#context;
    const { health } = reporter;
    // Once setup is complete, ignore problems on other nodes when reporting readiness. Otherwise
    // one broken node could make every Weave Net pod unready, and the DaemonSet controller would
    // replace them all at the same time.
    const { ok, text } = this.#isSetUp
      ? health.checkLocalReadiness()
      : await health.checkReadiness();
    if (readinessFile.isStandby || signal.aborted) return;
    if (ok) readinessFile.write(this.#isSetUp ? null : (this.#wait ?? 'the node is being set up'));
    else readinessFile.write(text);
  }

  /** Sets up the node with Weave Net as a second network. */
  async #setUpSecondary(second: SecondNetworkController): Promise<void> {
    const context = this.#context;
    const { health, log, scheduler } = context.env;
    await waitUntilSafeToAllocate(context, this.#waiter);
    log.info('the second network is ready for pods');
    const files = await context.nodeFiles;
    context.signal.throwIfAborted();
    const install = watchCheck(health, 'install the CNI plugin', () => files.installForMultus());
    scheduler.every(MAINTENANCE_INTERVAL_MS, 'CNI plugin for Multus', install, true);
    second.begin(context);
  }

  /** Sets up the node with Weave Net as the cluster's primary network. */
  async #setUpPrimary(podRange: PodRange): Promise<void> {
    const context = this.#context;
    const { config, cni, host, signal } = context;
    const { clock, health, scheduler } = context.env;
    health.watch(() => findForwardingProblem(context));
    const findIsolation = monitorIsolation(context);
    this.#wait = 'waiting for the container runtime to name its CNI directories';
    const files = await context.nodeFiles;
    this.#wait = null;
    const exposedCidrs = await setUpNode(context, files, findIsolation, this.#waiter);
    this.#wait = null;
    let hasCheckedAllPods = false;
    const checks = {
      ...(config.ipam && podRange.checks(config.ipam)),
      ...new NodeMaintenance(context, files, exposedCidrs).checks,
      'check the host ports': () => files.hostPorts.run(),
      'recreate detached pods': async () => {
        await recreateDetachedPods(context, !hasCheckedAllPods);
        hasCheckedAllPods = true;
        return null;
      },
    };
    // An outdated address misdirects traffic, so repeat the checks as soon as the bridge's
    // addresses have changed or the router has removed a pod's interface.
    const addresses = derive(() => [host.exposures(), cni.counters()['collected']]);
    let seen = addresses.value;
    const runs: (() => Promise<void>)[] = [];
    for (const [name, check] of Object.entries(checks)) {
      signal.throwIfAborted();
      const run = watchCheck(health, name, check);
      scheduler.every(MAINTENANCE_INTERVAL_MS, name, run);
      // Also run each check immediately, so that the bridge's addresses are saved to disk even if
      // the router restarts before the first scheduled check.
      await run();
      runs.push(run);
    }
    signal.throwIfAborted();
    let dueMs = Infinity;
    scheduler.follow('the node after renumbering', async () => {
      if (addresses.value !== seen) dueMs = Math.min(dueMs, clock.nowMs() + RENUMBERING_DELAY_MS);
      seen = addresses.value;
      if (!hasPassed(clock, dueMs)) return;
      dueMs = Infinity;
      await untracked(() => Promise.all(runs.map((run) => run())));
    });
  }
}

/**
 * Reports disabled forwarding in the IP families of the node's pods. kubeadm checks it only once,
 * and a reboot can reset it.
 */
function findForwardingProblem({ host, hostDeps: { sysctl, netns }, membership }: RunContext) {
  const families = membership.ownNode()?.families ?? [];
  const settings = families.includes(6) ? host.ipv6Forwarding.missingSettings : [];
  const isIpv4Off = families.includes(4) && sysctl.read(netns.host, 'net/ipv4/ip_forward') === '0';
  if (isIpv4Off) settings.push('net.ipv4.ip_forward=1');
  if (settings.length === 0) return null;
  return FIREWALL_BLOCKS.create(
    'forwarding',
    `${isIpv4Off ? 'IP' : 'IPv6'} forwarding is disabled, so node ports and pod egress fail`,
    sh`on the node, run 'sysctl -w ${settings} | tee -a /etc/sysctl.d/90-forwarding.conf'`,
  );
}

/** Runs all setup steps, and returns the bridge's addresses in CIDR notation. */
export async function setUpNode(
  context: RunContext,
  files: NodeFileManager,
  findIsolation: () => string | null,
  waiter: Waiter,
): Promise<readonly string[]> {
  const { kubernetes, membership } = context;
  const { log } = waiter;
  const hasBooted = files.isAwaitingSetup();
  await waitUntilSafeToAllocate(context, waiter, hasBooted ? FIRST_DIAL_ATTEMPTS : Infinity);
  const exposed = await retryStep('assign an address to the bridge', waiter, () =>
    exposeBridge(context, kubernetes.exposeCidr),
  );
  log.info('assigned an address to the bridge', { addresses: exposed.join(' ') });
  const [bridgeAddress = ''] = exposed[0]?.split('/') ?? [];
  context.signal.throwIfAborted();
  followNodeRoutes(context);
  await retryStep('install the routes to the other nodes', waiter, () =>
    context.host.settleFirewall(),
  );
  // Pods that nothing reaches would become endpoints of Services. A node that has already been set
  // up keeps starting pods, so that a network fault does not become an outage.
  if (hasBooted)
    await waitForCondition('pods here would be reachable', waiter, async () => findIsolation());
  await retryStep('install the CNI plugin', waiter, () => files.installPlugin());
  const isWritten = await retryStep('write the CNI configuration', waiter, () =>
    files.writeConflist(),
  );
  log.info('CNI plugin installed', { configuration: isWritten ? 'written' : 'kept' });
  await waitForCondition('new pods use Weave Net', waiter, () =>
    files.precedenceProblem().then((problem) => problem && formatProblem(problem)),
  );
  await retryStep('clear the NetworkUnavailable condition', waiter, () =>
    membership.markNetworkAvailable(bridgeAddress, listAddressesToAnnounce(context)),
  );
  log.info('node network is ready', { node: kubernetes.nodeName });
  return exposed;
}

/**
 * Waits until it is safe for the router to allocate addresses to pods.
 * @param dialAttempts How many checks wait for silent peers too. A replacement router has no limit,
 *   so that the old pod remains as a fallback if the new one cannot carry traffic.
 */
async function waitUntilSafeToAllocate(
  context: RunContext,
  waiter: Waiter,
  dialAttempts = Infinity,
): Promise<void> {
  const { membership, founding } = context;
  const { log, sleep } = waiter;
  let attempt = 0;
  // A router that is not ready reports that problem itself.
  await waitForCondition('the router is ready', { log, sleep }, () =>
    findNotReadyReason(context, attempt++ < dialAttempts),
  );
  // Wait until this node is listed in the `weave-net` ConfigMap. Other nodes need that entry in
  // order to reclaim this node's addresses if it is deleted.
  await waitForCondition(
    'this node is listed in the weave-net ConfigMap',
    waiter,
    async () => membership.notListedReason(),
    REGISTRATION_ATTEMPTS,
  );
  // Two nodes with the same peer name would allocate the same addresses to their pods.
  await waitForCondition('this node has a unique peer name', waiter, async () =>
    membership.nameConflict(),
  );
  await waitForCondition('this node has joined the network', waiter, async () => founding.join());
}

/**
 * Waits for a condition by calling `probe` repeatedly. `probe` returns null when the condition is
 * met, or otherwise a message that explains what is missing. Each new message is logged. If
 * `attempts` is given, this function also returns after that many calls.
 */
export async function waitForCondition(
  description: string,
  { log, sleep, onWait }: Waiter,
  probe: () => Promise<string | null>,
  attempts = Infinity,
): Promise<void> {
  let last: string | null = '';
  for (let attempt = 0; attempt < attempts; attempt++) {
    const reason = await probe().catch(errorText);
    if (reason === null) return;
    if (reason !== last) log.info('waiting', { until: description, reason });
    onWait?.(`waiting until ${description}: ${reason}`);
    last = reason;
    await sleep(CONDITION_WAIT_MS);
  }
}

async function retryStep<T>(
  description: string,
  { log, sleep, onWait }: Waiter,
  step: () => Promise<T>,
): Promise<T> {
  let last = '';
  onWait?.(`trying to ${description}`);
  for (let waitMs = RETRY_BACKOFF.firstMs; ; waitMs = nextBackoffMs(RETRY_BACKOFF, waitMs)) {
    try {
      return await step();
    } catch (error) {
      const text = errorText(error);
      const fields = { step: description, code: errorCode(error), error: text };
      if (text !== last) log.warn('node setup step failed; retrying', fields);
      onWait?.(`failed to ${description}: ${text}`);
      last = text;
      await sleep(waitMs);
    }
  }
}
