/**
 * Implements `weave remove` and `weave password rotate`. It changes the member list, waits until
 * all reachable members have received the change, and releases the addresses of removed hosts.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { ChangeMembersReply, ChangeMembersRequest } from '../../api/members.js';
import { decodeUtf8, encodeUtf8 } from '../../core/bytes.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { Env } from '../../core/env.js';
import { errorText, RequestError } from '../../core/errors.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import type { NetworkMembership } from '../../mesh/members/members.js';
import { type RemovePeerDeps, removePeer } from './remove-peer.js';
import type { MembersReportInput } from './report-members.js';
import type { PeersState } from './state.js';
import { assertNotRejectedByNetwork, findNetworkRejectionReason } from './warnings.js';

const POLL_MS = 50;
/** How long to wait for the new member list to propagate. Each hop takes a few milliseconds. */
const PROPAGATION_TIMEOUT_MS = 10_000;
/**
 * How long to wait for a removed host to disappear from the topology, so that its addresses can be
 * released.
 */
const RELEASE_TIMEOUT_MS = 5_000;

export interface MemberServiceDeps extends RemovePeerDeps {
  readonly env: Env;
  readonly members: Pick<
    NetworkMembership,
    'list' | 'keyOf' | 'remove' | 'change' | 'passwordForLegacyPeers' | 'knows'
  >;
  readonly mesh: Pick<MeshRunner, 'status' | 'canReach' | 'hasLeftPermanently' | 'removePeer'>;
  readonly store: Pick<StoredState<PeersState>, 'state' | 'update' | 'flush'>;
  /** The file that holds the current password, or null if there is none. */
  readonly passwordFile: string | null;
  /** Returns the name of a peer's Kubernetes node, or null if the peer is not a node. */
  readonly nodeOf: (peer: string) => string | null;
}

export class MemberService {
  readonly #deps: MemberServiceDeps;

  constructor(deps: MemberServiceDeps) {
    this.#deps = deps;
  }

  /**
   * Removes hosts from the network or readmits them, and changes the network password.
   * @throws {RequestError} With code `member-invalid` if a peer name is malformed or is this host's
   *   own name, or with code `left-out` if the other hosts refuse connections from this host.
   */
  async change({ remove, back = [] }: ChangeMembersRequest): Promise<ChangeMembersReply> {
    const { members, mesh } = this.#deps;
    const { clock } = this.#deps.env;
    const names = remove.map(parseName);
    if (names.includes(mesh.status().name)) {
      const text =
        "a host can't remove itself; run this command on another host, or run 'weave reset' on this one";
      throw new RequestError('member-invalid', text, 409);
    }
    for (const name of names) this.#rejectClusterNode(formatPeerName(name));
    assertNotRejectedByNetwork(mesh.status());
    // Look up the nicknames now for use in the reply. After the removal, the removed hosts
    // disappear from the topology together with their nicknames.
    const known = this.#nicknames();
    const left = members
      .list()
      .flatMap(({ name }) => (mesh.hasLeftPermanently(name) ? [name] : []));
    members.remove([...names, ...left], back.map(parseName));
    const untilMs = clock.nowMs() + PROPAGATION_TIMEOUT_MS;
    const awaited = (): readonly PeerName[] => members.change()?.awaited ?? [];
    const isPropagating = (): boolean => awaited().some((peer) => mesh.canReach(peer));
    while (isPropagating() && clock.nowMs() < untilMs) await sleep(POLL_MS);
    const released = await Promise.all(names.map((name) => this.#release(formatPeerName(name))));
    return {
      members: members.list().filter(({ isMember }) => isMember).length,
      awaited: awaited().map((name) => known.get(name) || formatPeerName(name)),
      addresses: released.reduce<number>(
        (sum, one) => sum + (typeof one === 'number' ? one : 0),
        0,
      ),
      faults: released.filter((one) => typeof one === 'string'),
    };
  }

  report(): MembersReportInput {
    const { members, mesh, passwordFile, nodeOf } = this.#deps;
    // Kubernetes nodes are expected to join at any time, so don't report them as newly joined
    // hosts.
    const list = members.list().map((member) => {
      const isNode = member.newSinceMs !== null && nodeOf(formatPeerName(member.name)) !== null;
      return isNode ? { ...member, newSinceMs: null } : member;
    });
    return {
      localPeer: mesh.status().name,
      members: list,
      passwordFile,
      nicknames: this.#nicknames(),
      hasLeftPermanently: (peer) => mesh.hasLeftPermanently(peer),
    };
  }

  /**
   * Performs periodic maintenance: saves the members' nicknames, and tries again to release any IP
   * addresses that removed hosts still own.
   */
  async check(): Promise<void> {
    // This call is made for its side effect: it saves each member's nickname on disk while the
    // member is still online.
    this.#nicknames();
    await this.#releasePending();
  }

  /**
   * Retries releasing the addresses of removed hosts. The first attempt fails if too many other
   * hosts are offline.
   */
  async #releasePending(): Promise<void> {
    const { members, mesh, ipam } = this.#deps;
    const self = mesh.status().name;
    const list = members.list();
    // A host that was removed and has rejoined appears twice in the list: as removed under its old
    // key, and as a member under its new key. Don't release the addresses of such a host.
    const present = new Set(list.flatMap(({ name, isMember }) => (isMember ? name : [])));
    const removed = list.filter(({ name, removedBy }) => removedBy === self && !present.has(name));
    const names = new Set(removed.map(({ name }) => name));
    for (const { peer } of ipam?.runner.status().owners ?? []) {
      // Ignore failures, because `check` runs periodically and will try again.
      if (names.has(peer)) await this.#remove(formatPeerName(peer)).catch(() => {});
    }
  }

  /**
   * Returns the nicknames of current and removed members. The nicknames are also stored, so that
   * they remain available while a host is offline.
   */
  #nicknames(): ReadonlyMap<PeerName, string> {
    const { members, mesh, ipam, store } = this.#deps;
    const { connections, peers } = mesh.status();
    const connected = connections.flatMap(({ peer }) => peer ?? []);
    const owners = (ipam?.runner.status().owners ?? []).map((owner) => ({
      ...owner,
      name: owner.peer,
    }));
    const seen = new Map(
      [...owners, ...connected, ...peers].map(({ name, nickname }) => [name, nickname]),
    );
    const kept = store.state.memberNicknames;
    const known = members
      .list()
      .map(({ name }) => [name, seen.get(name) || (kept[formatPeerName(name)] ?? '')] as const);
    const memberNicknames = Object.fromEntries(
      known.map(([name, nickname]) => [formatPeerName(name), nickname]),
    );
    if (!isDeepStrictEqual(kept, memberNicknames)) store.update({ memberNicknames });
    return new Map(known);
  }

  /**
   * Throws if the peer is a Kubernetes node. A removed node would read the new network password
   * from the Kubernetes Secret and rejoin.
   */
  #rejectClusterNode(peer: string): void {
    const node = this.#deps.nodeOf(peer);
    if (node === null) return;
    const text = `${node} is a node of this cluster and would rejoin within seconds; run 'kubectl delete node ${node}' instead, which removes it from the network a minute later`;
    throw new RequestError('member-is-node', text, 409);
  }

  isMember(peer: string): boolean {
    return this.#deps.members.keyOf(parseName(peer)) !== null;
  }

  isExcluded(): boolean {
    return findNetworkRejectionReason(this.#deps.mesh.status()) !== null;
  }

  password(): string {
    return decodeUtf8(this.#deps.members.passwordForLegacyPeers());
  }

  isKnownPassword(password: string): boolean {
    return this.#deps.members.knows(parseNetworkPassword(encodeUtf8(password)));
  }

  /**
   * Transfers a removed peer's IP address ranges to this host, and returns the number of addresses
   * transferred.
   * @throws {RequestError} If other hosts can still reach the peer.
   */
  async #remove(peer: string): Promise<number> {
    const removal = { force: false, isDeleted: true };
    return (await removePeer(peer, removal, this.#deps)).addresses;
  }

  /**
   * Tries to take over a removed peer's IP addresses, retrying for up to RELEASE_TIMEOUT_MS.
   * Returns the number of addresses on success. On timeout, returns a message that tells the user
   * when the addresses will be released.
   */
  async #release(peer: string): Promise<number | string> {
    const { clock } = this.#deps.env;
    for (const untilMs = clock.nowMs() + RELEASE_TIMEOUT_MS; ; await sleep(POLL_MS)) {
      try {
        return await this.#remove(peer);
      } catch (error) {
        if (clock.nowMs() < untilMs) continue;
        if (!(error instanceof RequestError)) throw error;
        return `the addresses of ${peer} will be released once most other hosts are reachable; if those hosts are permanently gone, run 'weave rmpeer --force ${peer}'`;
      }
    }
  }
}

function parseName(text: string): PeerName {
  try {
    return parsePeerName(text);
  } catch (error) {
    throw new RequestError('member-invalid', errorText(error));
  }
}
