/**
 * Implements the commands `weave connect`, `forget`, `rmpeer`, `join-token` and `ping`. It also
 * implements the operation with which this host leaves the network.
 */

import { isDeepStrictEqual } from 'node:util';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import {
  type JoinService,
  type PeerRemovalResult,
  removePeer,
} from '../../features/membership/index.js';
import type { PeerRemovalOptions } from '../../ipam/allocator-types.js';
import type {
  JoinTokenReply,
  JoinTokenRequest,
  ListedJoinToken,
  RevokeJoinTokenReply,
} from '../../lib/api/join/join-endpoints.js';
import type { PingReply, PingTarget } from '../../lib/api/probe-endpoints.js';
import { errorText } from '../../lib/core/errors.js';
import { parseEndpointIp } from '../../lib/core/ip.js';
import { parsePeerName } from '../../lib/core/peer-name.js';
import { normalizeTargetAddress } from '../../lib/core/peer-target-address.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import type { MeshRunner } from '../../mesh/io/mesh-runner.js';
import type { ResolvedTarget } from '../../mesh/peer/configured-peers.js';
import type { AddressService, ArpAddressProber } from '../../workloads/index.js';
import type { PeersState } from '../state/peers-state.js';
import type { PeerHostnameResolver } from './peer-hostname-resolver.js';

export interface PeerCommandsDeps {
  readonly mesh: MeshRunner;
  readonly hostnameResolver: PeerHostnameResolver;
  readonly store: StoredState<PeersState>;
  readonly joinService: JoinService;
  readonly sleeve: SleeveTransport;
  readonly arpProber: ArpAddressProber;
  /** The IPAM service, or null if it is disabled. */
  readonly ipam: AddressService | null;
  /** Throws a `RequestError` if this host is a worker. */
  readonly assertAdmin: () => void;
  /** Returns the MAC addresses of this host and its workloads. */
  readonly localMacs: () => Promise<readonly string[]>;
}

export class PeerCommands {
  readonly #port: number;
  readonly #deps: PeerCommandsDeps;

  /** Creates the commands. `port` is the mesh port, to which joining hosts connect. */
  constructor(port: number, deps: PeerCommandsDeps) {
    this.#port = port;
    this.#deps = deps;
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
    const { mesh, hostnameResolver } = this.#deps;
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
    if (items.length > 0 || replaces) mesh.connect(items, replaces);
    const changed = !isDeepStrictEqual(before, this.#listTargets());
    await this.#deps.store.flush();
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
    const { hostnameResolver, mesh, store } = this.#deps;
    const { targets: named, connections } = mesh.status();
    const dialled = connections.flatMap(({ address }) => [address, parseEndpointIp(address) ?? '']);
    const targets = new Set([...named, ...hostnameResolver.texts, ...dialled]);
    const before = this.#listTargets();
    // The mesh saves the list, including the unresolved hostnames, so remove those first.
    hostnameResolver.forget(peers);
    const wasRemembered = mesh.forgetMutually(peers);
    // A peer that was added by hostname can be forgotten by its IP address. Find the hostnames that
    // were removed in this way, and stop their periodic DNS lookups too.
    const left = new Set(mesh.status().targets);
    hostnameResolver.forget(named.filter((text) => !left.has(text)));
    const changed =
      wasRemembered ||
      this.#listTargets().size < before.size ||
      mesh.status().connections.length < connections.length;
    await store.flush();
    return { changed, unknown: peers.filter((peer) => !targets.has(normalizeTargetAddress(peer))) };
  }

  /** Returns the configured peers, including those whose hostnames do not resolve yet. */
  #listTargets(): ReadonlySet<string> {
    return new Set([...this.#deps.mesh.status().targets, ...this.#deps.hostnameResolver.texts]);
  }

  async removePeer(peer: string, options: PeerRemovalOptions): Promise<PeerRemovalResult> {
    this.#deps.assertAdmin();
    return await removePeer(peer, options, this.#deps);
  }

  /** Leaves the network permanently, and transfers this host's address ranges to another peer. */
  async leave(): Promise<void> {
    const { ipam, mesh } = this.#deps;
    mesh.leave();
    await ipam?.client.leave();
  }

  issueJoinToken({ seconds, replaces: peer, ...rest }: JoinTokenRequest): JoinTokenReply {
    this.#deps.assertAdmin();
    const replaces = peer === undefined ? undefined : parsePeerName(peer);
    const limits = { ...rest, validMs: seconds * 1000, replaces };
    const { expiresAtMs, ...issued } = this.#deps.joinService.issueToken(limits);
    return { ...issued, expires: new Date(expiresAtMs).toISOString(), port: this.#port };
  }

  listJoinTokens(): readonly ListedJoinToken[] {
    this.#deps.assertAdmin();
    return this.#deps.joinService.listTokens();
  }

  revokeJoinToken(id: string): RevokeJoinTokenReply {
    this.#deps.assertAdmin();
    return this.#deps.joinService.revokeToken(id);
  }

  async ping(target: PingTarget): Promise<PingReply> {
    const { pingTarget } = await import('./ping.js');
    const { sleeve, arpProber, mesh, localMacs } = this.#deps;
    return await pingTarget(target, {
      sleeve,
      arpProber,
      localPeer: mesh.status().name,
      localMacs,
    });
  }
}
