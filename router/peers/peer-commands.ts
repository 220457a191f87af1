/**
 * Implements the commands `weave connect`, `forget`, `rmpeer` and `ping`. It also
 * implements the operation with which this host leaves the network.
 */

import { isDeepStrictEqual } from 'node:util';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import type { PeerRemovalOptions } from '../../ipam/allocator-types.ts';
import type { PingReply, PingTarget } from '../../lib/api/probe-endpoints.ts';
import { errorText } from '../../lib/core/errors.ts';
import { parseEndpointIp } from '../../lib/core/ip.ts';
import { type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { normalizeTargetAddress } from '../../lib/core/peer-target-address.ts';
import { parseOrNull } from '../../lib/core/untrusted-text.ts';
import type { ResolvedTarget } from '../../mesh/dial/configured-peers.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { PeersState } from '../state/peers-state.ts';
import type { PeerConnectionService } from './peer-connection-service.ts';

/** Maximum number of removed peers whose names are remembered. The oldest one is forgotten. */
const MAX_REMOVED_PEERS = 256;

export interface PeerRemovalResult {
  /** The number of addresses that this host took over. */
  readonly addresses: number;
  /** Whether the name belongs to a host that has been in the network, and is now absent. */
  readonly isKnown: boolean;
  /** False if the peer is unknown, or had already been removed. */
  readonly changed: boolean;
}

export type PeerCommandsContext = FeatureContext<unknown, PeersState> & {
  readonly peers: PeerConnectionService;
};

export class PeerCommands {
  readonly #context: PeerCommandsContext;
  readonly #sleeve: SleeveTransport;

  constructor(context: PeerCommandsContext, sleeve: SleeveTransport) {
    this.#context = context;
    this.#sleeve = sleeve;
  }

  /**
   * Implements `weave connect`: adds peers to the list of peers that the router connects to.
   * @param peers The peers, each as `host[:port]`.
   * @param replace Whether to clear the existing list first, even if `peers` is empty.
   * @returns Whether the list changed, and an error message for each peer that is invalid or cannot
   *   be resolved. The other peers are still added.
   */
  async connect(
    peers: readonly string[],
    replace: boolean,
  ): Promise<{ readonly changed: boolean; readonly errors: readonly string[] }> {
    const { runner, hostnameResolver } = this.#context.peers;
    const items: ResolvedTarget[] = [];
    const errors: string[] = [];
    const results = await Promise.allSettled(peers.map((text) => hostnameResolver.resolve(text)));
    for (const result of results) {
      if (result.status === 'fulfilled') items.push(result.value);
      else errors.push(errorText(result.reason));
    }
    // If every entry in the new list is invalid, keep the existing targets.
    const replaces = replace && (items.length > 0 || peers.length === 0);
    const before = this.#listTargets();
    if (replaces) hostnameResolver.forget(null);
    hostnameResolver.track(items);
    if (items.length > 0 || replaces) runner.connect(items, replaces);
    const changed = !isDeepStrictEqual(before, this.#listTargets());
    return { changed, errors };
  }

  /**
   * Implements `weave forget`: removes peers from the list of peers that the router connects to.
   * @param peers The peers as they were passed to `connect`, or the addresses of offline hosts.
   * @returns Whether anything was forgotten, and the entries of `peers` that were not on the list.
   */
  async forget(
    peers: readonly string[],
  ): Promise<{ readonly changed: boolean; readonly unknown: readonly string[] }> {
    const { runner, hostnameResolver } = this.#context.peers;
    const { targets: named, connections } = runner.status();
    const dialled = connections.flatMap(({ address }) => [address, parseEndpointIp(address) ?? '']);
    const targets = new Set([...named, ...hostnameResolver.texts, ...dialled]);
    const before = this.#listTargets();
    // The mesh saves the list, including the unresolved hostnames, so remove those first.
    hostnameResolver.forget(peers);
    const wasRemembered = runner.forgetMutually(peers);
    // A peer that was added by hostname can be forgotten by its IP address. Find the hostnames that
    // were removed in this way, and stop their periodic DNS lookups too.
    const left = new Set(runner.status().targets);
    hostnameResolver.forget(named.filter((text) => !left.has(text)));
    const changed =
      wasRemembered ||
      this.#listTargets().size < before.size ||
      runner.status().connections.length < connections.length;
    return { changed, unknown: peers.filter((peer) => !targets.has(normalizeTargetAddress(peer))) };
  }

  /** Returns the configured peers, including those whose hostnames do not resolve yet. */
  #listTargets(): ReadonlySet<string> {
    return new Set(this.#context.peers.status().targets);
  }

  /**
   * Takes over the IP address ranges of a dead peer, and stops connecting to it. The peer can be
   * given by peer name or nickname.
   * @throws {RequestError} With code `ipam-take-over-refused` if it is not safe to take over the
   *   ranges.
   */
  async removePeer(
    nameOrNickname: string,
    options: PeerRemovalOptions,
  ): Promise<PeerRemovalResult> {
    const { authority, ipam, mesh, runner, store } = this.#context;
    authority?.assertAdmin();
    // Convert the nickname to a peer name first. IPAM forgets the nickname as soon as the peer's
    // address ranges have been transferred.
    const given = parseOrNull(parsePeerName, nameOrNickname);
    const isNamed = (host: { readonly peer: PeerName; readonly nickname: string }): boolean =>
      given === null ? host.nickname === nameOrNickname : host.peer === given;
    const owner = ipam?.client.status().owners.find(isNamed);
    const members = Object.entries(store.state.memberNicknames)
      .map(([name, nickname]) => ({ peer: parsePeerName(name), nickname }))
      .filter(isNamed);
    const member = members.length === 1 ? members[0] : undefined;
    const known = owner ?? member ?? store.state.removedPeers.findLast(isNamed);
    const peer = given ?? known?.peer ?? null;
    const addresses = (await ipam?.client.takeOver(nameOrNickname, options)) ?? 0;
    const wasTarget = peer !== null && runner.removePeer(peer);
    const isAbsent = known !== undefined && !mesh.canReach(known.peer);
    const others = store.state.removedPeers.filter((host) => host.peer !== peer);
    const isNew = isAbsent && others.length === store.state.removedPeers.length;
    const changed = addresses > 0 || wasTarget || isNew;
    if (changed && peer !== null) {
      const removedPeers = [...others, { peer, nickname: known?.nickname ?? '' }];
      store.update({ removedPeers: removedPeers.slice(-MAX_REMOVED_PEERS) });
    }
    return { addresses, changed, isKnown: changed || isAbsent };
  }

  /** Leaves the network permanently, and transfers this host's address ranges to another peer. */
  async leave(): Promise<void> {
    const { ipam, runner } = this.#context;
    runner.leave();
    await ipam?.client.leave();
  }

  async ping(target: PingTarget): Promise<PingReply> {
    const { pingTarget } = await import('./ping.ts');
    return await pingTarget(target, { ...this.#context, sleeve: this.#sleeve });
  }
}
