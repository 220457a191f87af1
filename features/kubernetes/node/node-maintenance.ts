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
import { API_WRITE_REQUEST_TIMEOUT_MS } from '../../../lib/api/transport.ts';
import { EXPOSE_PSEUDO_CONTAINER_ID } from '../../../lib/api/workload-endpoints.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { formatCidr, networkOf, parseCidr, stripPrefixLength } from '../../../lib/core/ip.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../lib/core/problems.ts';
import { CNI_NOT_IN_USE, PODS_BLOCKED } from '../problems.ts';
import { findContainerRuntime } from '../runtime/cri-client.ts';
import { readCachedAttachments } from './cni-cache.ts';
import type { NodeCheck, RunContext } from './context.ts';
import type { NodeFileManager } from './node-file-manager.ts';
import { listAddressesToAnnounce } from './node-routes.ts';

export class NodeMaintenance {
  readonly #context: RunContext;
  readonly #files: NodeFileManager;
  /** The bridge's addresses in the pods' subnet, in CIDR notation. */
  #exposedCidrs: readonly string[];
  #previouslyDamaged = '';
  #previousReason: string | null = null;
  #wasRuntimeFailing = false;

  constructor(context: RunContext, files: NodeFileManager, exposedCidrs: readonly string[]) {
    this.#context = context;
    this.#files = files;
    this.#exposedCidrs = exposedCidrs;
  }

  /** The periodic checks to schedule, keyed by what they do. */
  readonly checks: Readonly<Record<string, NodeCheck>> = {
    'maintain the CNI files': () => this.#checkFiles(),
    'check the CNI configuration': () => this.#files.conflistProblems(),
    'check the container runtime': () => this.#checkRuntime(),
    'check the Node object': () => this.#checkNodeObject(),
    'remove old bridge addresses': () => this.#checkAddresses(),
  };

  async #checkFiles(): Promise<Problem | null> {
    const { env } = this.#context;
    const damaged = (await this.#files.damagedFiles()).join(', ');
    // Restore files only if they were damaged in two consecutive checks. This avoids interfering
    // with a manual uninstall that is in progress.
    if (damaged !== '' && damaged === this.#previouslyDamaged) {
      await this.#files.restoreFiles();
      env.log.warn('restored CNI files that other software had deleted or changed', { damaged });
    } else if (damaged !== '') {
      this.#previouslyDamaged = damaged;
      return PODS_BLOCKED.create(
        'pods/CNI files',
        `CNI files have been deleted or changed: ${damaged}`,
        'the router will restore them within a minute',
      );
    }
    this.#previouslyDamaged = '';
    return await this.#files.precedenceProblem();
  }

  async #checkRuntime(): Promise<Problem | null> {
    const reason = this.#context.membership.ownNode()?.runtimeError ?? null;
    // Warn only on the second consecutive failure. The container runtime may have just recovered,
    // and the kubelet takes up to ten seconds to report a recovery.
    const isPersistent = reason !== null && this.#wasRuntimeFailing;
    this.#wasRuntimeFailing = reason !== null;
    if (!isPersistent) return null;
    const invalid = await this.#files.invalidConfig();
    const text = `pods cannot start because the container runtime has not loaded this node's network configuration (${reason})`;
    const fix =
      invalid === null
        ? 'restart the runtime, for example with "systemctl restart containerd"'
        : `correct the invalid file ${invalid}, or move it out of the directory that contains 10-weave.conflist`;
    return CNI_NOT_IN_USE.create('pods/runtime', text, fix);
  }

  /** Returns the addresses from node setup, or those that have replaced them on the bridge. */
  async #followBridge(): Promise<readonly string[]> {
    const [first = ''] = this.#exposedCidrs;
    if (!(await listExposedCidrs(this.#context)).includes(first))
      this.#exposedCidrs = await exposeBridge(this.#context, null);
    return this.#exposedCidrs;
  }

  async #checkNodeObject(): Promise<Problem | null> {
    const { membership, env } = this.#context;
    const node = membership.ownNode();
    if (node === undefined) return null;
    const [address = ''] = (await this.#followBridge()).map(stripPrefixLength);
    const isPublished = node.bridgeAddress === address;
    const reason = node.networkUnavailableReason;
    const ips = listAddressesToAnnounce(this.#context);
    if (reason === null && isPublished && ips.join() === node.announcedIps.join()) return null;
    if (reason !== null && (await findNotReadyReason(this.#context)) !== null) return null;
    try {
      await membership.markNetworkAvailable(address, ips);
    } catch (error) {
      const withAddress =
        reason === null
          ? "other nodes' pods may reach it unencrypted"
          : 'no pods are scheduled on it';
      const effect = isPublished
        ? withAddress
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
    const { attachments, env } = this.#context;
    const exposedCidrs = await this.#followBridge();
    const onBridge = await listExposedCidrs(this.#context);
    const stored = this.#files.bridgeAddresses.load() ?? [];
    const former = stored.filter((cidr) => onBridge.includes(cidr) && !exposedCidrs.includes(cidr));
    const attached = former.length === 0 ? [] : await attachments.list();
    const inUse = attached.flatMap(({ target, cidrs }) =>
      target === EXPOSE_PSEUDO_CONTAINER_ID ? [] : cidrs.map(networkText),
    );
    const stillNeeded = former.filter((cidr) => inUse.includes(networkText(cidr)));
    for (const address of former.filter((cidr) => !stillNeeded.includes(cidr))) {
      await attachments.hide([address]);
      env.log.info('removed an old bridge address because no pods remain in its subnet', {
        address,
      });
    }
    const now = [...exposedCidrs, ...stillNeeded];
    if (now.join() !== stored.join()) await this.#files.bridgeAddresses.replace(now);
    return null;
  }
}

/**
 * Stops the sandbox of each running pod that has lost its Weave Net interface, so that the kubelet
 * creates a new one. Kubernetes never checks a pod's network again, so the pod would stay Ready,
 * and Services would keep using an address that may now be another pod's.
 * @param includesUncached Whether to also check the pods that libcni's cache does not list as ours,
 *   such as those that an uninstall has detached. That asks the runtime about every pod.
 */
export async function recreateDetachedPods(
  { cni, config: { procPath }, env }: RunContext,
  includesUncached: boolean,
): Promise<void> {
  const cached = await readCachedAttachments(join(procPath, '1/root'));
  const connected = new Set(cni.connectedPods().map(({ containerId }) => containerId));
  const suspects = cached.filter(({ containerId }) => !connected.has(containerId));
  const runtime = suspects.length > 0 || includesUncached ? findContainerRuntime(procPath) : null;
  if (runtime === null) return;
  const { cri } = runtime;
  for (const { id, namespace, name } of await cri.sandboxes()) {
    const suspect = suspects.find(({ containerId }) => containerId === id);
    if (connected.has(id) || (suspect === undefined && !includesUncached)) continue;
    const netns = await cri.sandboxNetns(id);
    // Look inside the pod, because `connectedPods` omits the pods that Weave Net 2 attached.
    if (!netns || cni.interfaceNames(netns).includes(suspect?.ifName ?? 'eth0')) continue;
    env.log.warn('restarting a pod that has lost its network interface', { namespace, name });
    await cri.stopSandbox(id);
  }
}

const networkText = (cidr: string): string => formatCidr(networkOf(parseCidr(cidr)));

/** Returns why the router is not ready or does not enforce policies yet, or null otherwise. */
export async function findNotReadyReason(
  { reporter }: RunContext,
  awaitsPeers = false,
): Promise<string | null> {
  const { ok, text } = await reporter.health.checkReadiness(awaitsPeers);
  return ok ? null : text;
}

const listExposedCidrs = async ({ attachments }: RunContext): Promise<string[]> =>
  (await attachments.exposures()).map(({ cidr }) => cidr);

/**
 * Gives the bridge an address, allocating one if `cidr` is null, and returns its addresses. This is
 * idempotent.
 */
export async function exposeBridge(
  { attachments, signal }: RunContext,
  cidr: string | null,
): Promise<readonly string[]> {
  const limit = AbortSignal.any([signal, AbortSignal.timeout(API_WRITE_REQUEST_TIMEOUT_MS)]);
  const options = { masquerade: true, signal: limit };
  const { addresses } = await attachments.expose(cidr === null ? [] : [cidr], options);
  return addresses;
}
