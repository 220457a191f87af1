/**
 * Remembers which host key last had a session at each configured address, in order to find the
 * addresses of replaced hosts. A replacement has its predecessor's peer name but another key, so
 * the name alone cannot tell it from a host that has moved and may return.
 */
import { type Ip, parseEndpointIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { parseTargetHost } from '../../lib/core/peer-target-address.ts';
import type { ConfiguredPeer } from './configured-peers.ts';

interface TargetOwner {
  readonly peer: PeerName;
  /** The key's ID. If it is null, the peer's current key is assumed at the next check. */
  keyId: string | null;
}

export interface MemberView {
  /** Returns the ID of a member's current key, or null if the peer is not a member. */
  readonly keyIdOf: (peer: PeerName) => string | null;
  /** Returns the IP addresses of a peer in the topology, or null if the peer is absent. */
  readonly ipsOf: (peer: PeerName) => readonly Ip[] | null;
}

export class TargetOwners {
  /** The owners by target key. BOUNDED by the configured peers and the saved neighbours. */
  readonly #owners = new Map<string, TargetOwner>();

  set(target: string, peer: PeerName, keyId: string | null): void {
    this.#owners.set(target, { peer, keyId });
  }

  /** Attributes a target that the user has added again to its owner's current key. */
  renew(target: string): void {
    const owner = this.#owners.get(target);
    if (owner !== undefined) owner.keyId = null;
  }

  delete(target: string): void {
    this.#owners.delete(target);
  }

  clear(): void {
    this.#owners.clear();
  }

  /** Returns the ID of the key with which a peer was last at a target, or null if it is unknown. */
  keyIdAt(target: string, peer: PeerName): string | null {
    const owner = this.#owners.get(target);
    return owner?.peer === peer ? owner.keyId : null;
  }

  /**
   * Returns the configured peer's owner if its replacement is running at other addresses, or else
   * null. A DNS name is never reported, because the user can point it to the new host.
   */
  findReplacedOwner({ text, target }: ConfiguredPeer, view: MemberView): PeerName | null {
    const owner = this.#owners.get(target);
    if (owner === undefined) return null;
    const keyId = view.keyIdOf(owner.peer);
    owner.keyId ??= keyId;
    if (keyId === null || keyId === owner.keyId) return null;
    const ip = parseEndpointIp(target);
    if (ip === null || parseTargetHost(text) !== ip) return null;
    return view.ipsOf(owner.peer)?.includes(ip) === false ? owner.peer : null;
  }
}
