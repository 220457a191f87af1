/**
 * Adds and removes a pod's interface on the second network through the CNI service. Several code
 * paths can discover the same pod, so both operations are idempotent.
 */
import {
  CniError,
  type CniReply,
  formatCniAttachmentId,
  formatPodId,
} from '../../../lib/api/cni-endpoint.ts';
import { MULTICAST_NETWORK } from '../../../lib/core/cidr-validation.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import type { CniService } from '../../../workloads/cni/index.ts';
import { NETWORK_NAME, type PodInterface } from '../client/second-network-annotation.ts';
import type { Sandbox } from '../runtime/cri-client.ts';
import type { PodInterfaceRequest } from './parse-annotation.ts';

/**
 * The CNI configuration for a pod's additional Weave Net interface. It leaves the pod's `eth0`,
 * default route and DNS settings unchanged. Multicast is routed through the new interface, because
 * few primary networks support multicast and many applications don't choose which interface to send
 * it on.
 */
const CONFIG = {
  cniVersion: '1.1.0',
  name: NETWORK_NAME,
  ipam: { routes: [{ dst: MULTICAST_NETWORK }] },
};
/** Interfaces are named net1, net2 and so on, as in Multus. */
const NAME_PREFIX = 'net';

export type PodCniOperations = Pick<
  CniService,
  'run' | 'connectedPods' | 'interfaceNames' | 'lostAttachments' | 'discardAttachment' | 'counters'
>;

export class PodConnector {
  readonly #cni: PodCniOperations;
  /**
   * A queue that runs the attach and detach operations of each pod sandbox one at a time. It has
   * one entry for each pod with an operation in progress.
   */
  readonly #queue = new SerialQueue();

  constructor(cni: PodCniOperations) {
    this.#cni = cni;
  }

  /**
   * Attaches a pod unless it is already attached, and returns its interfaces on the second network.
   * @throws {CniError} If the pod cannot be attached. The message is shown to the pod's owner.
   */
  connect(
    sandbox: Sandbox,
    requested: PodInterfaceRequest,
    signal: AbortSignal,
  ): Promise<readonly PodInterface[]> {
    return this.#queue.run(sandbox.id, async () => {
      const present = this.#interfacesOf(sandbox.id);
      if (present.length > 0) return present;
      const { id: containerId, netns } = sandbox;
      const pod = formatPodId(sandbox);
      if (netns === null) {
        throw new CniError(0, 'a pod on the host network cannot have its own interface');
      }
      const { ip, mac, interfaceName } = requested;
      const ifName = interfaceName ?? this.#findFreeInterfaceName(netns);
      const cniArguments = { ...(ip === null ? {} : { ip }), ...(mac === null ? {} : { mac }) };
      const request = { containerId, netns, ifName, pod, config: CONFIG, arguments: cniArguments };
      const reply = await this.#cni.run(
        { plugin: 'weave-net', command: 'ADD', ...request },
        signal,
      );
      expectSuccess(reply);
      return this.#interfacesOf(sandbox.id);
    });
  }

  /** Removes all of a pod's interfaces on the second network. This is idempotent. */
  disconnect(sandboxId: string): Promise<void> {
    return this.#queue.run(sandboxId, async () => {
      for (const { interface: name, network } of this.#interfacesOf(sandboxId)) {
        await this.#cni.discardAttachment(formatCniAttachmentId(network, sandboxId, name));
      }
    });
  }

  #interfacesOf(sandboxId: string) {
    return this.#cni.connectedPods().filter(({ containerId }) => containerId === sandboxId);
  }

  #findFreeInterfaceName(netns: string): string {
    const taken = this.#cni.interfaceNames(netns);
    let number = 1;
    while (taken.includes(`${NAME_PREFIX}${number}`)) number += 1;
    return `${NAME_PREFIX}${number}`;
  }
}

function expectSuccess(reply: CniReply): void {
  if (!('error' in reply)) return;
  const { code, msg, details } = reply.error;
  throw new CniError(code, details === '' ? msg : `${msg}: ${details}`);
}
