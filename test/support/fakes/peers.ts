/**
 * Fakes for peer and membership commands, for testing the routes in router/peers/ without a mesh.
 */

import type { JoinTokenLimits } from '../../../features/membership/join-token-registry.ts';
import type { PeerRemovalOptions } from '../../../ipam/allocator-types.ts';
import type {
  JoinTokenReply,
  ListedJoinToken,
  RevokeJoinTokenReply,
} from '../../../lib/api/join/join-endpoints.ts';
import type {
  ChangeMembersReply,
  ChangeMembersRequest,
} from '../../../lib/api/membership-endpoints.ts';
import type { PingReply, PingTarget } from '../../../lib/api/probe-endpoints.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { parseTargetAddress } from '../../../lib/core/peer-target-address.ts';
import type { PeerCommandHandlers } from '../../../router/peers/http-routes.ts';
import type { PeerRemovalResult } from '../../../router/peers/peer-commands.ts';
import type { FakeIpam } from './ipam.ts';

/** Returns the error message for an invalid target, or null if it is valid. */
function parseTarget(text: string): string | null {
  try {
    parseTargetAddress(text);
    return null;
  } catch (error) {
    return errorText(error);
  }
}

export class FakePeers implements PeerCommandHandlers {
  targets: string[] = [];
  /** The replies to pings, by `PEER BYTES` or by address. Any other ping times out. */
  readonly pings = new Map<string, PingReply>();
  readonly #calls: string[];
  readonly #ipam: () => FakeIpam | null;

  /**
   * @param calls Receives a line for each call that has no other visible effect.
   * @param ipam Returns the allocator, or null if it is disabled.
   */
  constructor(calls: string[] = [], ipam: () => FakeIpam | null = () => null) {
    this.#calls = calls;
    this.#ipam = ipam;
  }

  async connect(peers: readonly string[], replace: boolean) {
    const faults = peers.flatMap((peer) => parseTarget(peer) ?? []);
    const good = peers.filter((peer) => parseTarget(peer) === null);
    this.targets = [...new Set([...(replace ? [] : this.targets), ...good])];
    return { changed: true, errors: faults };
  }

  async forget(peers: readonly string[]) {
    const before = this.targets;
    this.targets = before.filter((target) => !peers.includes(target));
    const unknown = peers.filter((peer) => !before.includes(peer));
    return { changed: unknown.length < peers.length, unknown };
  }

  async removePeer(peer: string, options: PeerRemovalOptions): Promise<PeerRemovalResult> {
    const addresses = (await this.#ipam()?.client.takeOver(peer, options)) ?? 0;
    const changed = addresses > 0 || peer === 'neighbour';
    return { addresses, changed, isKnown: changed };
  }

  async leave(): Promise<void> {
    await this.#ipam()?.client.leave();
  }

  /** Whether the fake network's password was chosen by a user. */
  isPasswordGuessable = false;

  issueToken({ validMs, uses, isAdmin }: JoinTokenLimits): JoinTokenReply {
    this.#calls.push(`join-token ${validMs / 1000} ${uses}`);
    return {
      id: '0123456789abcdef',
      token: 'weave-TOKEN',
      expires: '2026-01-02T00:00:00.000Z',
      port: 6783,
      role: isAdmin ? 'admin' : 'worker',
      isPasswordGuessable: this.isPasswordGuessable,
    };
  }

  joinTokens: readonly ListedJoinToken[] = [];

  listTokens(): readonly ListedJoinToken[] {
    return this.joinTokens;
  }

  revokeToken(id: string): RevokeJoinTokenReply {
    this.#calls.push(`revoke ${id}`);
    return { id, changed: true, members: ['host3'], unreachableIssuer: 'host2' };
  }

  async ping(target: PingTarget): Promise<PingReply> {
    const key = 'peer' in target ? `${target.peer} ${target.packetBytes}` : target.address;
    this.#calls.push(`ping ${key}`);
    return this.pings.get(key) ?? { milliseconds: null, mac: null, peer: null };
  }
}

export class FakeMembers {
  /** Handles `POST /members`. A test can replace it with a real `RemovalAndRotationService`. */
  handle = async (_request: ChangeMembersRequest): Promise<ChangeMembersReply> => ({
    isApplied: true,
    changed: true,
    removed: [],
    departed: [],
    sameToken: [],
    revokedTokens: [],
    aftermath: [],
    unreachable: [],
    rotation: null,
    members: 2,
    confirmations: 1,
    passwordFile: null,
    password: null,
    addresses: 0,
    faults: [],
  });

  changeMembers(request: ChangeMembersRequest): Promise<ChangeMembersReply> {
    return this.handle(request);
  }
}
