/**
 * `weave remove` and `weave password rotate`: changes who belongs to the network, waits until all
 * that can be reached know it, and releases what the removed hosts had.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { ChangeMembersReply, ChangeMembersRequest } from '../../api/members.js';
import { fromUtf8, utf8 } from '../../core/bytes.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { Env } from '../../core/env.js';
import { errorText, RequestError } from '../../core/errors.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import type { Members } from '../../mesh/members/members.js';
import { type RemovePeerDeps, removePeer } from './remove-peer.js';
import type { MembersReportInput } from './report-members.js';
import type { PeersState } from './state.js';
import { expectNotLeftOut, refusalOf } from './warnings.js';

const POLL_MS = 50;
/** A roster passes from neighbour to neighbour in some milliseconds. */
const HEAR_LIMIT_MS = 10_000;
/** Until no host sees a removed one any more. */
const RELEASE_LIMIT_MS = 5_000;

export interface MemberServiceDeps extends RemovePeerDeps {
  readonly env: Env;
  readonly members: Pick<
    Members,
    'list' | 'keyOf' | 'remove' | 'change' | 'passwordForOriginals' | 'knows'
  >;
  readonly mesh: Pick<MeshRunner, 'status' | 'canReach' | 'isGoneForGood' | 'removePeer'>;
  readonly store: Pick<StoredState<PeersState>, 'state' | 'update' | 'flush'>;
  /** That has the newest password; null: it is in none. */
  readonly passwordFile: string | null;
  /** Name of the cluster's node that this peer is; null: it is none. */
  readonly nodeOf: (peer: string) => string | null;
}

export class MemberService {
  readonly #deps: MemberServiceDeps;

  constructor(deps: MemberServiceDeps) {
    this.#deps = deps;
  }

  /** @throws {RequestError} `member-invalid`, `left-out` */
  async change({ remove, back = [] }: ChangeMembersRequest): Promise<ChangeMembersReply> {
    const { members, mesh } = this.#deps;
    const { clock } = this.#deps.env;
    const names = remove.map(parseName);
    if (names.includes(mesh.status().name)) {
      const text = "a host can't remove itself: do it on another one, or run 'weave reset' here";
      throw new RequestError('member-invalid', text, 409);
    }
    for (const name of names) this.#expectNoNode(formatPeerName(name));
    expectNotLeftOut(mesh.status());
    // Before the removed ones are forgotten.
    const known = this.#nicknames();
    const left = members.list().flatMap(({ name }) => (mesh.isGoneForGood(name) ? [name] : []));
    members.remove([...names, ...left], back.map(parseName));
    const untilMs = clock.nowMs() + HEAR_LIMIT_MS;
    const awaited = (): readonly PeerName[] => members.change()?.awaited ?? [];
    const isOnItsWay = (): boolean => awaited().some((peer) => mesh.canReach(peer));
    while (isOnItsWay() && clock.nowMs() < untilMs) await sleep(POLL_MS);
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
    // Nodes of the cluster may always come.
    const list = members.list().map((member) => {
      const isNode = member.newSinceMs !== null && nodeOf(formatPeerName(member.name)) !== null;
      return isNode ? { ...member, newSinceMs: null } : member;
    });
    return {
      localPeer: mesh.status().name,
      members: list,
      passwordFile,
      nicknames: this.#nicknames(),
      isGoneForGood: (peer) => mesh.isGoneForGood(peer),
    };
  }

  /** To be called from time to time. */
  async check(): Promise<void> {
    // While they can be seen.
    this.#nicknames();
    await this.#releaseRest();
  }

  /** What removed hosts still own, as too many others were off. */
  async #releaseRest(): Promise<void> {
    const { members, mesh, ipam } = this.#deps;
    const self = mesh.status().name;
    const list = members.list();
    // A host that was let in again has another key.
    const present = new Set(list.flatMap(({ name, isMember }) => (isMember ? name : [])));
    const removed = list.filter(({ name, removedBy }) => removedBy === self && !present.has(name));
    const names = new Set(removed.map(({ name }) => name));
    for (const { peer } of ipam?.runner.status().owners ?? []) {
      // It says why not, and will be asked again.
      if (names.has(peer)) await this.#remove(formatPeerName(peer)).catch(() => {});
    }
  }

  /** Of members and removed hosts. What is seen of them now is kept for when they are gone. */
  #nicknames(): ReadonlyMap<PeerName, string> {
    const { members, mesh, ipam, store } = this.#deps;
    const { connections, peers } = mesh.status();
    const called = connections.flatMap(({ peer }) => peer ?? []);
    const owners = (ipam?.runner.status().owners ?? []).map((owner) => ({
      ...owner,
      name: owner.peer,
    }));
    const seen = new Map(
      [...owners, ...called, ...peers].map(({ name, nickname }) => [name, nickname]),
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

  /** It would read the new password in the secret of the cluster. */
  #expectNoNode(peer: string): void {
    const node = this.#deps.nodeOf(peer);
    if (node === null) return;
    const text =
      `${node} is a node of this cluster, and would be back within seconds; run 'kubectl delete node ` +
      `${node}' instead: its host leaves the network a minute later`;
    throw new RequestError('member-is-node', text, 409);
  }

  isMember(peer: string): boolean {
    return this.#deps.members.keyOf(parseName(peer)) !== null;
  }

  isLeftOut(): boolean {
    return refusalOf(this.#deps.mesh.status()) !== null;
  }

  password(): string {
    return fromUtf8(this.#deps.members.passwordForOriginals());
  }

  knows(password: string): boolean {
    return this.#deps.members.knows(parseNetworkPassword(utf8(password)));
  }

  /** @returns how many addresses it had. @throws {RequestError} while others still see it. */
  async #remove(peer: string): Promise<number> {
    const removal = { force: false, isDeleted: true };
    return (await removePeer(peer, removal, this.#deps)).addresses;
  }

  /** @returns how many addresses it had, or why they are not released yet. */
  async #release(peer: string): Promise<number | string> {
    const { clock } = this.#deps.env;
    for (const untilMs = clock.nowMs() + RELEASE_LIMIT_MS; ; await sleep(POLL_MS)) {
      try {
        return await this.#remove(peer);
      } catch (error) {
        if (clock.nowMs() < untilMs) continue;
        if (!(error instanceof RequestError)) throw error;
        return (
          `the addresses of ${peer} become free once most other hosts can be reached; if these are ` +
          `gone for good, run 'weave rmpeer --force ${peer}'`
        );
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
