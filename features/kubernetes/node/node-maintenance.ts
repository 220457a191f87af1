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
 */

import type { Env } from '../../../lib/core/env.js';
import { errorText } from '../../../lib/core/errors.js';
import { formatCidr, networkOf, parseCidr } from '../../../lib/core/ip.js';
import { createWarning } from '../../../lib/core/problem.js';
import type { NodeState } from './node-list.js';

export interface NodeMaintenanceDeps {
  readonly host: {
    /** Returns the CNI files that have been deleted since setup. */
    missingFiles(): Promise<readonly string[]>;
    /** Restores the missing CNI files. */
    restoreFiles(): Promise<void>;
    /**
     * Checks whether the container runtime will attach new pods to Weave Net. Returns a message
     * that explains the problem if it won't. Returns null if it will, or if node setup has not
     * finished yet.
     */
    precedenceProblem(): Promise<string | null>;
    /**
     * Returns the name of an invalid CNI configuration file that sorts before Weave Net's file, or
     * null if there is none.
     */
    invalidConfig(): Promise<string | null>;
    /** Returns a warning if edits to the CNI configuration disable a setting, or null otherwise. */
    conflistProblems(): Promise<string | null>;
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
  readonly env: Pick<Env, 'health' | 'log'>;
}

export class NodeMaintenance {
  readonly #deps: NodeMaintenanceDeps;
  #previouslyMissing = '';
  #previousReason: string | null = null;
  #wasRuntimeFailing = false;

  constructor(deps: NodeMaintenanceDeps) {
    this.#deps = deps;
  }

  /**
   * The periodic checks to schedule, keyed by task name. A check's promise rejects if the check
   * fails.
   */
  readonly checks: Readonly<Record<string, () => Promise<void>>> = {
    'check CNI files': () => this.#checkFiles(),
    'check the CNI configuration': () => this.#checkConflist(),
    'check the container runtime': () => this.#checkRuntime(),
    'check the Node object': () => this.#checkNodeObject(),
    'remove old bridge addresses': () => this.#checkAddresses(),
  };

  async #checkFiles(): Promise<void> {
    const { host, env } = this.#deps;
    let problem: string | null;
    try {
      const missing = (await host.missingFiles()).join(', ');
      // Restore files only if they were missing in two consecutive checks. This avoids interfering
      // with a manual uninstall that is in progress.
      if (missing !== '' && missing === this.#previouslyMissing) {
        await host.restoreFiles();
        env.log.warn('restored CNI files that other software had deleted', {
          missing,
        });
      }
      this.#previouslyMissing = missing;
      problem = await host.precedenceProblem();
    } catch (error) {
      problem = `failed to restore the missing CNI files: ${errorText(error)}`;
    }
    env.health.set(
      'network of new pods',
      problem === null
        ? null
        : createWarning('cni-not-in-use', 'pods', `new pods will not use Weave Net: ${problem}`),
    );
  }

  async #checkConflist(): Promise<void> {
    const { host, env } = this.#deps;
    const text = await host.conflistProblems();
    env.health.set(
      'CNI configuration',
      text === null ? null : createWarning('cni-config-edited', 'pods', text),
    );
  }

  async #checkRuntime(): Promise<void> {
    const { cluster, host, env } = this.#deps;
    const reason = cluster.node()?.runtimeError ?? null;
    // Warn only on the second consecutive failure. The container runtime may have just recovered,
    // and the kubelet takes up to ten seconds to report a recovery.
    const isPersistent = reason !== null && this.#wasRuntimeFailing;
    this.#wasRuntimeFailing = reason !== null;
    if (!isPersistent) {
      env.health.set('container runtime', null);
      return;
    }
    const invalid = await host.invalidConfig();
    const text = `pods cannot start because the container runtime has not loaded this node's network configuration (${reason})`;
    const fix =
      invalid === null
        ? 'restart the runtime, for example with "systemctl restart containerd"'
        : `remove the invalid file ${invalid} from the directory that contains 10-weave.conflist`;
    env.health.set('container runtime', createWarning('cni-not-loaded', 'pods', text, fix));
  }

  async #checkNodeObject(): Promise<void> {
    const { cluster, router, exposedCidrs, env } = this.#deps;
    const node = cluster.node();
    if (node === undefined) return;
    const [address = ''] = exposedCidrs[0]?.split('/') ?? [];
    const isPublished = node.bridgeAddress === address;
    const reason =
      node.networkUnavailableReason ??
      (isPublished ? null : 'the bridge address annotation is missing');
    if (reason === null) {
      env.health.set('Node object', null);
      return;
    }
    if ((await router.notReadyReason()) !== null) return;
    try {
      await cluster.networkAvailable(address);
    } catch (error) {
      const effect = isPublished
        ? 'no pods are scheduled on it'
        : "network policies on other nodes do not recognise this node's traffic";
      const text = `failed to update this node's Node object, so ${effect}: ${errorText(error)}`;
      // The pod's token names the UID of the Node for which it was issued.
      const fix = 'if the Node was recreated, delete this Weave Net pod to renew its token';
      env.health.set('Node object', createWarning('node-not-updated', 'pods', text, fix));
      throw error;
    }
    env.health.set('Node object', null);
    if (reason === this.#previousReason) return;
    this.#previousReason = reason;
    const remedy =
      'if this keeps happening, run the cloud controller with --configure-cloud-routes=false';
    env.log.warn("restored the Node object's network status after another component had reset it", {
      reason,
      remedy,
    });
  }

  async #checkAddresses(): Promise<void> {
    const { host, router, exposedCidrs, env } = this.#deps;
    const stored = await host.bridgeAddresses();
    const former = stored.filter((cidr) => !exposedCidrs.includes(cidr));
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
  }
}

const networkText = (cidr: string): string => formatCidr(networkOf(parseCidr(cidr)));
