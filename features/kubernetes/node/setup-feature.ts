/**
 * Sets up the node for pods during one run of the router, maintains that setup, and reports the
 * pod's readiness. The steps themselves are in set-up-node.ts and node-maintenance.ts.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { API_WRITE_REQUEST_TIMEOUT_MS } from '../../../lib/api/transport.js';
import { EXPOSE_PSEUDO_CONTAINER_ID } from '../../../lib/api/workload-endpoints.js';
import { WeaveError } from '../../../lib/core/errors.js';
import { PODS_BLOCKED } from '../problems.js';
import type { PodCniOperations } from '../second-network/pod-connector.js';
import type { SecondNetworkController } from '../second-network/second-network-controller.js';
import type { RunningComponents } from './node-components.js';
import { NodeMaintenance, recreateDetachedPods } from './node-maintenance.js';
import type { NodeRouterServices } from './router-services.js';
import { explainMissingQuorum, setUpNode, waitUntilSafeToAllocate } from './set-up-node.js';
import { watchCheck } from './watch-check.js';

const READY_INTERVAL_MS = 5_000;
const MAINTENANCE_INTERVAL_MS = 30_000;
const RENUMBERING_POLL_MS = 2_000;
/** A setup that takes longer than this is reported as a problem. */
const STUCK_AFTER_MS = 10_000;

export class SetupFeature {
  readonly #components: RunningComponents;
  readonly #router: NodeRouterServices;
  /**
   * Aborted when the router stops, to cancel the setup. A task that was scheduled after that would
   * never be stopped.
   */
  readonly #aborter = new AbortController();
  readonly #sleep = (ms: number): Promise<void> =>
    sleep(ms, undefined, { signal: this.#aborter.signal });
  #isSetUp = false;
  /** What the setup is waiting for, or null if it is finished or waits only for the router. */
  #wait: string | null = null;
  readonly #onWait = (description: string): void => {
    this.#wait = description;
  };

  constructor(components: RunningComponents, router: NodeRouterServices) {
    this.#components = components;
    this.#router = router;
  }

  start(pods: PodCniOperations): void {
    const { client, env } = this.#components;
    const { clock, health, scheduler } = env;
    const stuckAtMs = clock.nowMs() + STUCK_AFTER_MS;
    health.watch(() => {
      if (this.#wait === null || clock.nowMs() < stuckAtMs) return null;
      const text = `node setup has not finished: ${this.#wait}`;
      return PODS_BLOCKED.create('pods/setup', text, client.tokenAdvice);
    });
    scheduler.every(READY_INTERVAL_MS, 'readiness', () => this.#updateReadiness());
    this.#setUp(pods).catch((error: unknown) => {
      if (!this.#aborter.signal.aborted) throw error;
    });
  }

  stop(): void {
    this.#aborter.abort();
    this.#components.secondNetwork?.end();
  }

  /** Returns what the setup is waiting for, or null if that is unknown. */
  async delayReason(): Promise<string | null> {
    return (await this.#notReadyReason()) ?? this.#wait;
  }

  /** Returns why the router is not ready, or null if it is. */
  async #notReadyReason(): Promise<string | null> {
    const { ok, text } = await this.#router.reporter.health.checkReadiness();
    return ok ? null : text;
  }

  async #updateReadiness(): Promise<void> {
    const { readinessFile } = this.#components;
    const { health } = this.#router.reporter;
    // Once setup is complete, ignore problems on other nodes when reporting readiness. Otherwise
    // one broken node could make every Weave Net pod unready, and the DaemonSet controller would
    // replace them all at the same time.
    const { ok, text } = this.#isSetUp
      ? health.checkLocalReadiness()
      : await health.checkReadiness();
    if (readinessFile.isStandby || this.#aborter.signal.aborted) return;
    if (ok) readinessFile.write(this.#isSetUp ? null : (this.#wait ?? 'the node is being set up'));
    else readinessFile.write(text);
  }

  async #setUp(pods: PodCniOperations): Promise<void> {
    const { secondNetwork } = this.#components;
    if (secondNetwork === null) await this.#setUpPrimary(pods);
    else await this.#setUpSecondary(secondNetwork, pods);
    this.#wait = null;
    this.#isSetUp = true;
    await this.#updateReadiness();
  }

  /** Sets up the node with Weave Net as a second network. */
  async #setUpSecondary(second: SecondNetworkController, pods: PodCniOperations): Promise<void> {
    const { membership, env } = this.#components;
    const { health, log, scheduler } = env;
    await waitUntilSafeToAllocate({
      router: { notReadyReason: () => this.#notReadyReason() },
      cluster: membership,
      log,
      sleep: this.#sleep,
      onWait: this.#onWait,
    });
    log.info('the second network is ready for pods');
    const host = await this.#components.nodeFiles;
    this.#aborter.signal.throwIfAborted();
    const install = watchCheck(health, 'install the CNI plugin', () => host.installForMultus());
    scheduler.every(MAINTENANCE_INTERVAL_MS, 'CNI plugin for Multus', install, true);
    second.begin(pods, this.#router.names, env);
  }

  /** Sets up the node with Weave Net as the cluster's primary network. */
  async #setUpPrimary(pods: PodCniOperations): Promise<void> {
    const router = this.#router;
    const { signal } = this.#aborter;
    const notReadyReason = () => this.#notReadyReason();
    const { kubernetes, api, membership, env } = this.#components;
    const { health, log, scheduler } = env;
    const { nodeName } = kubernetes;
    this.#onWait('waiting for the container runtime to name its CNI directories');
    const host = await this.#components.nodeFiles;
    this.#wait = null;
    const networkAvailable = async (address: string): Promise<void> => {
      if (membership.ownNode() === undefined)
        throw new WeaveError(
          'no-own-node',
          `the cluster has no Node "${nodeName}" for this machine`,
        );
      await api.markNetworkAvailable(nodeName, address);
    };
    const expose = async (cidr: string | null): Promise<readonly string[]> => {
      const limit = AbortSignal.any([signal, AbortSignal.timeout(API_WRITE_REQUEST_TIMEOUT_MS)]);
      const options = { masquerade: true, signal: limit };
      const { addresses } = await router.attachments
        .expose(cidr === null ? [] : [cidr], options)
        .catch(async (error) => {
          const reason = explainMissingQuorum((await router.reporter.report()).IPAM ?? null);
          throw reason === null ? error : new WeaveError('too-few-nodes', reason);
        });
      return addresses;
    };
    const exposures = async () => (await router.attachments.exposures()).map(({ cidr }) => cidr);
    const exposedCidrs = await setUpNode(kubernetes, {
      router: {
        notReadyReason,
        expose,
      },
      host,
      cluster: {
        notListedReason: () => membership.notListedReason(),
        nameConflict: () => membership.nameConflict(),
        networkAvailable,
      },
      log,
      sleep: this.#sleep,
      onWait: this.#onWait,
    });
    this.#wait = null;
    const maintenance = new NodeMaintenance({
      host,
      router: {
        notReadyReason,
        workloadAddresses: async () => {
          const attachments = await router.attachments.list();
          return attachments.flatMap(({ target, cidrs }) =>
            target === EXPOSE_PSEUDO_CONTAINER_ID ? [] : cidrs,
          );
        },
        exposures,
        expose: () => expose(null),
        hide: async (cidr) => void (await router.attachments.hide([cidr])),
      },
      cluster: { node: () => membership.ownNode(), networkAvailable },
      exposedCidrs,
      env,
    });
    const { podRange, config } = this.#components;
    const checks = {
      ...(config.ipam && podRange.checks(config.ipam)),
      ...maintenance.checks,
      'check the host ports': () => host.hostPorts.run(),
      'recreate detached pods': () => recreateDetachedPods(pods, config.procPath, log),
    };
    // An outdated address misdirects traffic, so repeat the checks as soon as the bridge's
    // addresses have changed or the router has removed a pod's interface.
    const describeAddresses = async () => `${await exposures()} ${pods.counters()['collected']}`;
    let checked = await describeAddresses();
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
    scheduler.every(RENUMBERING_POLL_MS, 'follow renumbering', async () => {
      const previous = checked;
      checked = await describeAddresses();
      if (checked !== previous) await Promise.all(runs.map((run) => run()));
    });
  }
}
