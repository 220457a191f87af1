/**
 * Periodic checks, run every 30 s, for problems that can appear after node setup:
 *
 * - Other software, such as a node upgrade, may delete the CNI plugin or its configuration, or add
 *   a configuration that takes precedence. Pods then get no network or the wrong one.
 * - An administrator's edits to the CNI configuration may keep settings from taking effect.
 * - containerd stops watching the configuration directory if it is deleted and recreated. It also
 *   loads no configuration while an invalid file sorts before ours.
 * - A cloud controller may set the NetworkUnavailable condition again while it waits for a cloud
 *   route, even though Weave Net doesn't need that route. A recreated Node object also lacks the
 *   bridge address annotation.
 *   Source: kubernetes/kubernetes, issue 118934; hcloud-cloud-controller-manager, issue 52.
 * - After the pod network changes, the bridge keeps its old address as the gateway for older pods.
 *   That address must be removed once the last of those pods is gone, because it routes the whole
 *   old subnet to the overlay, and that subnet may be reused elsewhere.
 * - When two IPAM rings merge, the bridge may be renumbered and pods may lose their interfaces.
 */

import { join } from 'node:path';
import type { Env } from '../../../lib/core/env.js';
import { errorText } from '../../../lib/core/errors.js';
import { formatCidr, networkOf, parseCidr } from '../../../lib/core/ip.js';
import type { Logger } from '../../../lib/core/log.js';
import type { Problem } from '../../../lib/core/problem.js';
import { OPERATION_FAILED } from '../../../lib/core/problems.js';
import { CNI_NOT_IN_USE } from '../problems.js';
import { findContainerRuntime } from '../runtime/cri-client.js';
import type { PodCniOperations } from '../second-network/pod-connector.js';
import { readCachedAttachments } from './cni-cache.js';
import type { NodeState } from './node-list.js';
import type { NodeCheck } from './watch-check.js';

export interface NodeMaintenanceDeps {
  readonly host: {
    /** Returns the CNI files that have been deleted since setup. */
    missingFiles(): Promise<readonly string[]>;
    /** Restores the missing CNI files. */
    restoreFiles(): Promise<void>;
    /** Returns a problem if the container runtime will not attach new pods to Weave Net. */
    precedenceProblem(): Promise<Problem | null>;
    /**
     * Returns the name of an invalid CNI configuration file that sorts before Weave Net's file, or
     * null if there is none.
     */
    invalidConfig(): Promise<string | null>;
    /** Returns a warning if edits to the CNI configuration disable a setting, or null otherwise. */
    conflistProblems(): Promise<Problem | null>;
    /**
     * Reads the saved list of addresses (in CIDR notation) that the router has assigned to the
     * bridge. The list includes addresses from before the router last restarted.
     */
    bridgeAddresses(): Promise<readonly string[]>;
    saveBridgeAddresses(addresses: readonly string[]): Promise<void>;
  };
  readonly router: {
    /**
     * Checks whether the router is ready. Returns null if it is, or otherwise a message that
     * explains why not.
     */
    notReadyReason(): Promise<string | null>;
    /** Returns the addresses of all local workloads in CIDR notation. */
    workloadAddresses(): Promise<readonly string[]>;
    /** Returns the bridge's current addresses in CIDR notation. */
    exposures(): Promise<readonly string[]>;
    /** Returns the bridge's addresses in the pods' subnet, and allocates one if there is none. */
    expose(): Promise<readonly string[]>;
    hide(cidr: string): Promise<void>;
  };
  readonly cluster: {
    /** Returns the state of this node's Node object, or undefined if there is none. */
    node(): NodeState | undefined;
    /** Clears the node's NetworkUnavailable condition and publishes its bridge address. */
    networkAvailable(bridgeAddress: string): Promise<void>;
  };
  /** The addresses (in CIDR notation) that were assigned to the bridge during node setup. */
  readonly exposedCidrs: readonly string[];
  readonly env: Pick<Env, 'log'>;
}

export class NodeMaintenance {
  readonly #deps: NodeMaintenanceDeps;
  #exposedCidrs: readonly string[];
  #previouslyMissing = '';
  #previousReason: string | null = null;
  #wasRuntimeFailing = false;

  constructor(deps: NodeMaintenanceDeps) {
    this.#deps = deps;
    this.#exposedCidrs = deps.exposedCidrs;
  }

  /** The periodic checks to schedule, keyed by what they do. */
  readonly checks: Readonly<Record<string, NodeCheck>> = {
    'maintain the CNI files': () => this.#checkFiles(),
    'check the CNI configuration': () => this.#deps.host.conflistProblems(),
    'check the container runtime': () => this.#checkRuntime(),
    'check the Node object': () => this.#checkNodeObject(),
    'remove old bridge addresses': () => this.#checkAddresses(),
  };

  async #checkFiles(): Promise<Problem | null> {
    const { host, env } = this.#deps;
    const missing = (await host.missingFiles()).join(', ');
    // Restore files only if they were missing in two consecutive checks. This avoids interfering
    // with a manual uninstall that is in progress.
    if (missing !== '' && missing === this.#previouslyMissing) {
      await host.restoreFiles();
      env.log.warn('restored CNI files that other software had deleted', { missing });
    }
    this.#previouslyMissing = missing;
    return await host.precedenceProblem();
  }

  async #checkRuntime(): Promise<Problem | null> {
    const { cluster, host } = this.#deps;
    const reason = cluster.node()?.runtimeError ?? null;
    // Warn only on the second consecutive failure. The container runtime may have just recovered,
    // and the kubelet takes up to ten seconds to report a recovery.
    const isPersistent = reason !== null && this.#wasRuntimeFailing;
    this.#wasRuntimeFailing = reason !== null;
    if (!isPersistent) return null;
    const invalid = await host.invalidConfig();
    const text = `pods cannot start because the container runtime has not loaded this node's network configuration (${reason})`;
    const fix =
      invalid === null
        ? 'restart the runtime, for example with "systemctl restart containerd"'
        : `correct the invalid file ${invalid}, or move it out of the directory that contains 10-weave.conflist`;
    return CNI_NOT_IN_USE.create('pods/runtime', text, fix);
  }

  /** Returns the addresses from node setup, or those that have replaced them on the bridge. */
  async #followBridge(): Promise<readonly string[]> {
    const { router } = this.#deps;
    const [first = ''] = this.#exposedCidrs;
    if (!(await router.exposures()).includes(first)) this.#exposedCidrs = await router.expose();
    return this.#exposedCidrs;
  }

  async #checkNodeObject(): Promise<Problem | null> {
    const { cluster, router, env } = this.#deps;
    const node = cluster.node();
    if (node === undefined) return null;
    const [address = ''] = (await this.#followBridge())[0]?.split('/') ?? [];
    const isPublished = node.bridgeAddress === address;
    const reason = node.networkUnavailableReason;
    if (reason === null && isPublished) return null;
    if (reason !== null && (await router.notReadyReason()) !== null) return null;
    try {
      await cluster.networkAvailable(address);
    } catch (error) {
      const effect = isPublished
        ? 'no pods are scheduled on it'
        : "network policies on other nodes do not recognise this node's traffic";
      const text = `failed to update this node's Node object, so ${effect}: ${errorText(error)}`;
      // The pod's token names the UID of the Node for which it was issued.
      const fix = 'if the Node was recreated, delete this Weave Net pod to renew its token';
      return OPERATION_FAILED.create('pods/Node object', text, fix);
    }
    if (!isPublished) env.log.info("published the bridge's address", { address });
    if (reason === null || reason === this.#previousReason) return null;
    this.#previousReason = reason;
    const remedy =
      'if this keeps happening, run the cloud controller with --configure-cloud-routes=false';
    env.log.warn("restored the Node object's network status after another component had reset it", {
      reason,
      remedy,
    });
    return null;
  }

  async #checkAddresses(): Promise<null> {
    const { host, router, env } = this.#deps;
    const exposedCidrs = await this.#followBridge();
    const onBridge = await router.exposures();
    const stored = await host.bridgeAddresses();
    const former = stored.filter((cidr) => onBridge.includes(cidr) && !exposedCidrs.includes(cidr));
    const inUse = former.length === 0 ? [] : (await router.workloadAddresses()).map(networkText);
    const stillNeeded = former.filter((cidr) => inUse.includes(networkText(cidr)));
    for (const address of former.filter((cidr) => !stillNeeded.includes(cidr))) {
      await router.hide(address);
      env.log.info('removed an old bridge address because no pods remain in its subnet', {
        address,
      });
    }
    const now = [...exposedCidrs, ...stillNeeded];
    if (now.join() !== stored.join()) await host.saveBridgeAddresses(now);
    return null;
  }
}

/**
 * Stops the sandbox of each running pod that has lost its Weave Net interface, so that the kubelet
 * creates a new one. Kubernetes never checks a pod's network again, so the pod would stay Ready,
 * and Services would keep using an address that may now be another pod's.
 */
export async function recreateDetachedPods(
  pods: Pick<PodCniOperations, 'connectedPods' | 'interfaceNames'>,
  procPath: string,
  log: Logger,
): Promise<null> {
  const cached = await readCachedAttachments(join(procPath, '1/root'));
  const connected = new Set(pods.connectedPods().map(({ containerId }) => containerId));
  const suspects = cached.filter(({ containerId }) => !connected.has(containerId));
  const runtime = suspects.length === 0 ? null : findContainerRuntime(procPath);
  if (runtime === null) return null;
  const { cri } = runtime;
  for (const { id, namespace, name } of await cri.sandboxes()) {
    const suspect = suspects.find(({ containerId }) => containerId === id);
    const netns = suspect && (await cri.sandboxNetns(id));
    // Look inside the pod, because `connectedPods` omits the pods that Weave Net 2 attached.
    if (!netns || pods.interfaceNames(netns).includes(suspect.ifName)) continue;
    log.warn('restarting a pod that has lost its network interface', { namespace, name });
    await cri.stopSandbox(id);
  }
  return null;
}

const networkText = (cidr: string): string => formatCidr(networkOf(parseCidr(cidr)));
