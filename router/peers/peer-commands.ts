/** What `weave connect`, `forget`, `rmpeer`, `join-token` and `ping` do, and how a host leaves. */
import type { JoinTokenReply, JoinTokenRequest } from '../../api/join-token-request.js';
import type { PingReply, PingTarget } from '../../api/ping.js';
import { errorText, RequestError } from '../../core/errors.js';
import { formatCidr, ipOf } from '../../core/ip.js';
import type { StoredState } from '../../core/stored-state.js';
import { targetKey } from '../../core/target-address.js';
import type { SleeveOverlay } from '../../fastdp/io/sleeve-overlay.js';
import type { HostNetwork } from '../../host/index.js';
import type { RemovalOptions } from '../../ipam/interfaces.js';
import { resolveTarget } from '../../mesh/io/resolve-target.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import type { ConnectItem } from '../../mesh/peer/direct-peers.js';
import type { AddressProbes, AddressService } from '../../workloads/index.js';
import type { JoinService } from './join-service.js';
import { type RemovedPeer, removePeer } from './remove-peer.js';
import type { PeersState } from './state.js';
import type { UnresolvedTargets } from './unresolved-targets.js';
import { expectNotLeftOut } from './warnings.js';

export interface PeerCommandsDeps {
  readonly mesh: MeshRunner;
  readonly unresolved: UnresolvedTargets;
  readonly host: Pick<HostNetwork, 'routes'>;
  readonly store: StoredState<PeersState>;
  readonly join: JoinService;
  readonly overlay: SleeveOverlay;
  readonly probes: AddressProbes;
  /** null: off. */
  readonly ipam: AddressService | null;
  /** MAC addresses of this host and its workloads. */
  readonly localMacs: () => Promise<readonly string[]>;
}

export class PeerCommands {
  readonly #port: number;
  readonly #deps: PeerCommandsDeps;

  /** @param port at which new hosts find this one. */
  constructor(port: number, deps: PeerCommandsDeps) {
    this.#port = port;
    this.#deps = deps;
  }

  /**
   * Adds all targets that are valid and can be resolved.
   * @param peers each `host[:port]`.
   * @param replace forget all previous targets, even if `peers` is empty.
   * @returns one error message for each invalid entry; the others are added all the same.
   */
  async connect(peers: readonly string[], replace: boolean): Promise<readonly string[]> {
    const { mesh, unresolved } = this.#deps;
    const items: ConnectItem[] = [];
    const faults: string[] = [];
    const results = await Promise.allSettled(peers.map((text) => this.#resolve(text)));
    for (const result of results) {
      if (result.status === 'fulfilled') items.push(result.value);
      else faults.push(errorText(result.reason));
    }
    // If no entry of the new list is valid, the old targets are kept.
    const replaces = replace && (items.length > 0 || peers.length === 0);
    if (replaces) unresolved.forget(null);
    unresolved.follow(items);
    if (items.length > 0 || replaces) mesh.connect(items, replaces);
    await this.#deps.store.flush();
    return faults;
  }

  /** The mesh never runs through itself. @throws {RequestError} */
  async #resolve(text: string): Promise<ConnectItem> {
    const item = await resolveTarget(text);
    const networks = item.ips.map((ip) => this.#deps.host.routes.overlayNetworkOf(ip));
    const [network] = networks;
    if (!network || networks.includes(null)) return item;
    throw new RequestError(
      'target-invalid',
      `${text} is in the overlay's network ${formatCidr(network)}; give that host's address on the ` +
        'underlay. If this is the one, all hosts need another --ipalloc-range',
    );
  }

  /**
   * @param peers the same texts as given to `connect`, or addresses of absent hosts
   * @returns those that were neither, so that nothing was done.
   */
  async forget(peers: readonly string[]): Promise<readonly string[]> {
    const { unresolved, mesh, store } = this.#deps;
    const { targets: named, connections } = mesh.status();
    const called = connections.flatMap(({ address }) => [address, ipOf(address) ?? '']);
    const targets = new Set([...named, ...unresolved.texts, ...called]);
    mesh.forget(peers);
    // Names may have been forgotten by their address.
    const left = new Set(mesh.status().targets);
    unresolved.forget([...peers, ...named.filter((text) => !left.has(text))]);
    await store.flush();
    return peers.filter((peer) => !targets.has(targetKey(peer)));
  }

  removePeer(peer: string, options: RemovalOptions): Promise<RemovedPeer> {
    return removePeer(peer, options, this.#deps);
  }

  /** This host leaves for good: its addresses pass to another one. */
  async leave(): Promise<void> {
    const { ipam, mesh } = this.#deps;
    mesh.leave();
    await ipam?.runner.leave();
  }

  joinToken({ seconds, uses }: JoinTokenRequest): JoinTokenReply {
    expectNotLeftOut(this.#deps.mesh.status());
    const { token, expiresMs } = this.#deps.join.issue({ validMs: seconds * 1000, uses });
    return { token, expires: new Date(expiresMs).toISOString(), port: this.#port };
  }

  async ping(target: PingTarget): Promise<PingReply> {
    const { ping } = await import('./ping.js');
    const { overlay, probes, mesh, localMacs } = this.#deps;
    return await ping(target, { overlay, probes, localPeer: mesh.status().name, localMacs });
  }
}
