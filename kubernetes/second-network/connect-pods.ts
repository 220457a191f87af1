/**
 * Gives pods their interface on the second network, and takes it away, by the verbs of CNI. Whoever
 * notices a pod first may ask, and others may ask again.
 */
import { attachmentIdent, CniError, type CniReply } from '../../api/cni.js';
import type { CniService } from '../../cni/cni-service.js';
import { MULTICAST_NETWORK } from '../../core/host-cidr.js';
import { SerialQueue } from '../../core/serial-queue.js';
import { NETWORK_NAME, type PodInterface } from '../client/second-network-annotation.js';
import type { Sandbox } from '../runtime/sandbox.js';
import type { Wish } from './parse-annotation.js';

/**
 * `eth0`, the default route and the pod's resolver stay as they are. Few other networks have
 * multicast, so that programs which don't choose an interface find it here.
 */
const CONFIG = {
  cniVersion: '1.1.0',
  name: NETWORK_NAME,
  ipam: { routes: [{ dst: MULTICAST_NETWORK }] },
};
/** As Multus names them. */
const NAME_PREFIX = 'net';

export type PodConnections = Pick<
  CniService,
  'run' | 'connectedPods' | 'interfaceNames' | 'lost' | 'discard'
>;

export class PodConnector {
  readonly #cni: PodConnections;
  /** By sandbox. BOUNDED by the pods that start at once. */
  readonly #turns = new SerialQueue();

  constructor(cni: PodConnections) {
    this.#cni = cni;
  }

  /**
   * Idempotent.
   * @returns what the pod has, also if others have connected it.
   * @throws {CniError} with a sentence for the pod's owner.
   */
  connect(sandbox: Sandbox, wish: Wish, signal: AbortSignal): Promise<readonly PodInterface[]> {
    return this.#turns.run(sandbox.id, async () => {
      const present = this.#interfacesOf(sandbox.id);
      if (present.length > 0) return present;
      const { id: containerId, netns, uid: pod } = sandbox;
      if (netns === null) {
        throw new CniError(0, 'a pod on the host network can have no interface of its own');
      }
      const { ip, mac, interfaceName } = wish;
      const ifName = interfaceName ?? this.#freeName(netns);
      const asked = { ...(ip === null ? {} : { ip }), ...(mac === null ? {} : { mac }) };
      const request = { containerId, netns, ifName, pod, config: CONFIG, arguments: asked };
      const reply = await this.#cni.run(
        { plugin: 'weave-net', command: 'ADD', ...request },
        signal,
      );
      expectSuccess(reply);
      return this.#interfacesOf(sandbox.id);
    });
  }

  /** Everything that the pod has on our network. Idempotent. */
  disconnect(sandboxId: string): Promise<void> {
    return this.#turns.run(sandboxId, async () => {
      for (const { interface: name, network } of this.#interfacesOf(sandboxId)) {
        await this.#cni.discard(attachmentIdent(network, sandboxId, name));
      }
    });
  }

  #interfacesOf(sandboxId: string) {
    return this.#cni.connectedPods().filter(({ containerId }) => containerId === sandboxId);
  }

  #freeName(netns: string): string {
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
