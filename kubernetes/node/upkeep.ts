/**
 * What may go wrong on a node after its set-up, each looked at every half minute.
 *
 * - Other software may delete the CNI plugin or its configuration, e.g. an update of the node, or
 *   bring a configuration that comes before ours. Then pods get no network or another one.
 * - containerd no longer watches the folder of configurations once it was deleted and made again,
 *   and reads no file at all while one before ours is invalid.
 * - Cloud controllers mark a node as without a network until it has a route of theirs, which our
 *   network doesn't need. They may do so when we have cleared the condition already. The object of
 *   a node that was deleted and made again also lacks the address of its bridge. Source:
 *   kubernetes/kubernetes, issue 118934; hcloud-cloud-controller-manager, issue 52.
 * - After a change of the pods' network the bridge keeps its former address, the gateway of older
 *   pods. It has to go with the last of them: as long as it is there, this node looks for the whole
 *   former network on the overlay, and somebody else may have those addresses.
 */

import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { formatCidr, networkOf, parseCidr } from '../../core/ip.js';
import type { NodeState } from './node-list.js';

export interface UpkeepDeps {
  readonly host: {
    /** @returns what has been deleted since the set-up. */
    missing(): Promise<readonly string[]>;
    /** Puts it back. */
    restore(): Promise<void>;
    /** @returns why new pods don't get our network; null: they do, or the node isn't set up. */
    overruled(): Promise<string | null>;
    /** @returns the name of an invalid configuration that comes before ours, or null. */
    invalidConfig(): Promise<string | null>;
    /** `a.b.c.d/n` that this set-up and earlier ones have given to the bridge, as noted. */
    bridgeAddresses(): Promise<readonly string[]>;
    noteBridgeAddresses(addresses: readonly string[]): Promise<void>;
  };
  readonly router: {
    /** @returns null if the router is ready, else the reason why not. */
    notReady(): Promise<string | null>;
    /** `a.b.c.d/n` of all workloads of this node. */
    workloadAddresses(): Promise<readonly string[]>;
    hide(cidr: string): Promise<void>;
  };
  readonly cluster: {
    /** What the object of this node says; undefined: there is none. */
    node(): NodeState | undefined;
    /** Clears the condition NetworkUnavailable, and tells the address of the bridge. */
    networkAvailable(bridgeAddress: string): Promise<void>;
  };
  /** `a.b.c.d/n` that the set-up has just given to the bridge. */
  readonly exposed: readonly string[];
  readonly env: Pick<Env, 'health' | 'log'>;
}

export class Upkeep {
  readonly #deps: UpkeepDeps;
  #missingBefore = '';
  #denialBefore: string | null = null;
  #wasIdle = false;

  constructor(deps: UpkeepDeps) {
    this.#deps = deps;
  }

  /** By name; each may reject. */
  readonly checks: Readonly<Record<string, () => Promise<void>>> = {
    'network of new pods': () => this.#checkFiles(),
    'network of the container runtime': () => this.#checkRuntime(),
    'object of this node': () => this.#checkObject(),
    'former addresses of the bridge': () => this.#checkAddresses(),
  };

  async #checkFiles(): Promise<void> {
    const { host, env } = this.#deps;
    let fault: string | null;
    try {
      const missing = (await host.missing()).join(', ');
      // An administrator who removes Weave Net from the node deletes one after the other.
      if (missing !== '' && missing === this.#missingBefore) {
        await host.restore();
        env.log.warn('restored files that new pods need; other software had deleted them', {
          missing,
        });
      }
      this.#missingBefore = missing;
      fault = await host.overruled();
    } catch (error) {
      fault = `what they need is not in place and cannot be restored: ${errorText(error)}`;
    }
    env.health.set('network of new pods', fault && `new pods do not get this network: ${fault}`);
  }

  async #checkRuntime(): Promise<void> {
    const { cluster, host, env } = this.#deps;
    const reason = cluster.node()?.runtimeFault ?? null;
    // The runtime may just have started, and the kubelet tells the API within ten seconds.
    const isLasting = reason !== null && this.#wasIdle;
    this.#wasIdle = reason !== null;
    if (!isLasting) {
      env.health.set('container runtime', null);
      return;
    }
    const invalid = await host.invalidConfig();
    const remedy =
      invalid === null
        ? 'restart it, e.g. "systemctl restart containerd"'
        : `remove the invalid ${invalid} from the folder of 10-weave.conflist`;
    const what =
      'no pods start, because the container runtime does not use the network of this node';
    env.health.set('container runtime', `${what} (${reason}); ${remedy}`);
  }

  async #checkObject(): Promise<void> {
    const { cluster, router, exposed, env } = this.#deps;
    const node = cluster.node();
    if (node === undefined) return;
    const [address = ''] = exposed[0]?.split('/') ?? [];
    const isTold = node.bridgeAddress === address;
    const reason = node.denial ?? (isTold ? null : 'the address of its bridge is missing');
    if (reason === null || (await router.notReady()) !== null) return;
    await cluster.networkAvailable(address);
    if (reason === this.#denialBefore) return;
    this.#denialBefore = reason;
    const remedy = 'if this goes on, give the cloud controller --configure-cloud-routes=false';
    env.log.warn('the node was marked as without a network; cleared', { reason, remedy });
  }

  async #checkAddresses(): Promise<void> {
    const { host, router, exposed, env } = this.#deps;
    const noted = await host.bridgeAddresses();
    const former = noted.filter((one) => !exposed.includes(one));
    const inUse = former.length === 0 ? [] : (await router.workloadAddresses()).map(networkText);
    const left = former.filter((one) => inUse.includes(networkText(one)));
    for (const address of former.filter((one) => !left.includes(one))) {
      await router.hide(address);
      env.log.info('no pod is left in a former network; the bridge gave up its address', {
        address,
      });
    }
    const now = [...exposed, ...left];
    if (now.join() !== noted.join()) await host.noteBridgeAddresses(now);
  }
}

const networkText = (cidr: string): string => formatCidr(networkOf(parseCidr(cidr)));
