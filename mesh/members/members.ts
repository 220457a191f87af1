/**
 * Tracks which hosts belong to the network. A host uses one membership list at a time.
 *
 * A host is a member if it is on the list or has an admission tag made with the list's secret. A
 * list is replaced by a list with a higher number whose author knew the secret and has not been
 * removed. If neither of two lists replaces the other, the list that more hosts use wins.
 *
 * A network starts with an empty list, which admits every host that knows the network password.
 * Member records can be merged in any order, so hosts that use the same list converge.
 */
import { createHash } from 'node:crypto';
import { encodeUtf8, equalBytes, fromHex, toHex } from '../../core/bytes.js';
import { sha256TruncatedTo64Bits } from '../../core/crypto/digest.js';
import {
  ALL_ZERO_HOST_KEY,
  formatFingerprint,
  type HostKey,
  isSignedBy,
} from '../../core/crypto/host-key.js';
import {
  formatNetworkPassword,
  NETWORK_SECRET_BYTES,
  type NetworkPassword,
} from '../../core/crypto/network-password.js';
import { MAX_PEERS } from '../../core/limits.js';
import { type PeerName, UNKNOWN_PEER } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { selectTrustedKeys, type TrustedKeySelection } from './choose-keys.js';
import type { HandshakeCredentials } from './handshake-credentials.js';
import type { MemberKeyring, SignatureVerifier } from './keyring.js';
import {
  computeAdmissionTag,
  createMemberIdentity,
  decodeMemberRecordHex,
  encodeMemberRecordHex,
  isVoteSignedBy,
  MAX_LISTS_PER_VOTE,
  type MemberIdentity,
  type MemberRecord,
  type MembershipVote,
  mergeMemberIdentities,
  signMembershipVote,
} from './member-identity.js';
import {
  computeInitialListId,
  createInitialMembershipList,
  decodeMembershipList,
  findCommonAncestorNumber,
  hasAllRemovalsSince,
  isVoteForList,
  listSupersededTags,
  type MembershipList,
  type MembershipListContent,
  mergeMembershipLists,
  signMembershipList,
  supersedesMembershipList,
} from './membership-list.js';
import type { MembershipRefusalReason } from './messages.js';

/**
 * When two membership lists conflict, hosts choose between them by counting signed votes. This is
 * the maximum number of votes counted. The voters with the lowest host IDs are used, so that every
 * host counts the same votes.
 */
export const MAX_DECIDING_VOTES = 11;
/** How long a new host must have been a member before it is added to the signed membership list. */
const LISTING_DELAY_MS = 24 * 3600_000;
/**
 * The maximum amount by which a received membership list's sequence number may exceed that of the
 * current list. Without this limit, one host could use up the whole range of sequence numbers.
 */
const MAX_NUMBER_STEP = 2 ** 16;
/**
 * The maximum amount by which a received key generation number may exceed that of the currently
 * trusted key. Without this limit, a member could jump to the highest possible number, which no
 * other key could then exceed.
 */
const MAX_GENERATION_STEP = 2 ** 16;
const MAX_GENERATION = 2 ** 48 - 1;
const MEMBERS_DIGEST_BYTES = 16;

export interface MemberSummary {
  readonly name: PeerName;
  /** The host ID as 32 hex digits. */
  readonly id: string;
  /** The first 100 bits of the host ID, formatted for display. */
  readonly fingerprint: string;
  /** Whether the host is a member. It is false for a removed host. */
  readonly isMember: boolean;
  /**
   * The host that issued the join token, or null if the member joined with the network password.
   */
  readonly letInBy: PeerName | null;
  /**
   * The wall-clock time at which a recently joined member was first seen. It is null if the member
   * does not count as new. That applies to this host, to hosts on the signed membership list, and
   * to hosts that joined with a token from this host.
   */
  readonly newSinceMs: number | null;
  /** The host that removed this host, or null if it is still a member. */
  readonly removedBy: PeerName | null;
}

/** Describes how far a membership list written by this host has propagated. */
export interface MembershipChangeProgress {
  /** The other members that have confirmed this list or a later one. */
  readonly heard: readonly PeerName[];
  /** The members that have not confirmed the list yet, including offline members. */
  readonly awaited: readonly PeerName[];
}

/** The membership state that is saved to disk. It contains the network's secret. */
export interface StoredMembershipState {
  readonly version: 1;
  /** The encoded membership list in hex, or an empty string for the initial list. */
  readonly roster: string;
  readonly hosts: readonly StoredHost[];
  /** The IDs of the hosts that joined with a token issued by this host. */
  readonly ownGuests: readonly string[];
}

interface StoredHost {
  /** The member record, encoded by `encodeMemberRecordHex`. */
  readonly record: string;
  readonly seenMs: number;
  /**
   * The sequence number of the membership list from which this host counts as known (see
   * `NetworkMembership.#knownSince`).
   */
  readonly since: number;
}

export interface MembershipOptions {
  readonly name: PeerName;
  readonly hostKey: HostKey;
  readonly password: NetworkPassword;
  /**
   * The membership state that the router saved before it last stopped. The saved membership list is
   * ignored if it belongs to a different network password.
   */
  readonly state?: StoredMembershipState | null;
}

export interface MembershipDeps {
  readonly random: Random;
  readonly wallMs: () => number;
  /**
   * Overrides signature verification. Simulations use this because many hosts verify the same
   * signatures.
   */
  readonly isSigned?: SignatureVerifier;
}

/** A membership update that one host sends to another. */
export interface MembershipUpdate {
  /** The encoded, signed membership list, or null if the receiver already has it. */
  readonly roster: Uint8Array | null;
  readonly hosts: readonly MemberRecord[];
}

export interface KnownMemberRecord extends MemberRecord {
  /** A 64-bit digest of the member's identity and vote. */
  readonly digest: bigint;
  /** The wall-clock time at which the member was first seen. */
  readonly seenMs: number;
}

/** Values that are derived from the membership state and cached. */
interface DerivedState extends TrustedKeySelection {
  readonly digest: Uint8Array;
}

export class NetworkMembership implements HandshakeCredentials, MemberKeyring {
  readonly hostKey: HostKey;
  readonly door: Uint8Array;
  /** Whether no saved membership state was available at startup. */
  readonly isNew: boolean;
  /**
   * The number of times that a peer name has been handed over to a new host key since the router
   * started.
   */
  releasedNames = 0;
  /** Counts changes to member keys and admission tags. */
  keyChanges = 0;
  /** A callback that is invoked whenever the membership state changes and needs to be saved. */
  onChanged: () => void = () => {};
  readonly #deps: MembershipDeps;
  readonly #password: NetworkPassword;
  #self: MemberIdentity;
  #list: MembershipList;
  /** All members, including this host, by host ID. BOUNDED by MAX_PEERS. */
  readonly #hosts = new Map<string, KnownMemberRecord>();
  /**
   * Records how long each host has been known, which decides whether it may vote on conflicting
   * membership lists. The key is the host ID. The value is the sequence number of the list that was
   * current when the host was first seen, plus one if the host was not on that list.
   *
   * Entries for removed hosts are kept, because an attacker may have removed them. BOUNDED by 2 ×
   * MAX_PEERS.
   */
  readonly #knownSince = new Map<string, number>();
  /**
   * The IDs of the hosts that joined with a token issued by this host. BOUNDED by the number of
   * members.
   */
  readonly #tokenJoinerIds: Set<string>;
  /**
   * The short identifier of the last membership list that this host created to remove hosts or
   * change the password. It is null if this host has created none since the router started.
   */
  #lastWrittenAlias: string | null = null;
  #cachedView: DerivedState | null = null;
  /** The currently trusted identity for each peer name. BOUNDED by the number of members. */
  #trustedKeys = new Map<PeerName, MemberIdentity>();

  /**
   * Creates the membership state, and restores the saved state if there is any.
   * @throws {DecodeError} If the saved state is corrupt.
   */
  constructor({ name, hostKey, password, state }: MembershipOptions, deps: MembershipDeps) {
    this.#deps = deps;
    this.hostKey = hostKey;
    this.door = password.psk;
    this.isNew = (state ?? null) === null;
    this.#password = password;
    this.#self = createMemberIdentity(name, hostKey.publicKey);
    this.#tokenJoinerIds = new Set(state?.ownGuests);
    this.#list = createInitialMembershipList(getPasswordSecret(password));
    if (state) this.#restore(state);
    this.#vote(this.#hosts.get(this.#self.id)?.vote ?? null);
    this.keepName();
  }

  #restore({ roster, hosts }: StoredMembershipState): void {
    const saved = roster === '' ? null : decodeMembershipList(fromHex(roster), () => true);
    // The saved list may belong to a different network password. In that case, keep the initial
    // list for the configured password.
    if (
      saved !== null &&
      (supersedesMembershipList(saved, this.#list) || saved.tag === this.#list.tag)
    ) {
      this.#list = saved;
    }
    for (const { record, seenMs, since } of hosts) {
      const host = decodeMemberRecordHex(record);
      this.#knownSince.set(host.card.id, since);
      this.#add(host, seenMs);
    }
  }

  keyOf(name: PeerName): Uint8Array | null {
    const key = this.#view.byName.get(name)?.publicKey ?? ALL_ZERO_HOST_KEY;
    return equalBytes(key, ALL_ZERO_HOST_KEY) ? null : key;
  }

  /**
   * Whether another key claims this host's peer name with an equal or higher generation number, so
   * that peers might trust that key instead. The other key may belong to an earlier installation of
   * this host, or to another member.
   */
  get isChallenged(): boolean {
    return this.#view.rivalTurn >= this.#self.turn && this.#self.turn < MAX_GENERATION;
  }

  /**
   * If another key claims this host's peer name, raises the local key's generation number above the
   * other key's, so that peers keep trusting the local key.
   */
  keepName(): void {
    if (!this.isChallenged) return;
    this.#self = { ...this.#self, turn: nextGeneration(this.#view.rivalTurn) };
    this.#admit(this.#self);
    this.onChanged();
  }

  /**
   * The trusted identities whose peer name is also claimed by a key with a higher generation
   * number. Each of these hosts must soon raise its own generation number, or it loses the name.
   */
  get challenged(): readonly MemberIdentity[] {
    return this.#view.challenged;
  }

  /**
   * Stops trusting the current key for a peer name, because its host is gone. Of the keys that
   * claim the name, the one with the highest generation number is then trusted.
   */
  releaseName(name: PeerName): void {
    if (!this.#trustedKeys.delete(name)) return;
    this.#cachedView = null;
    this.releasedNames++;
  }

  /**
   * Returns whether the host with the given ID is a member. The caller must have authenticated the
   * host's key.
   */
  isMember(id: string): boolean {
    return this.#hosts.has(id) || this.#list.members.has(id);
  }

  /** Returns all members and removed hosts. */
  list(): readonly MemberSummary[] {
    const cards = [...this.#view.byName.values()].filter(({ name }) => this.keyOf(name) !== null);
    const gone = [...this.#list.removed].filter(([id]) => !this.isMember(id));
    return [
      ...cards.map((card) => this.#describe(card)),
      ...gone.map(([id, { name, by }]) => ({
        name,
        id,
        fingerprint: formatFingerprint(fromHex(id)),
        isMember: false,
        letInBy: null,
        newSinceMs: null,
        removedBy: by,
      })),
    ];
  }

  #describe({ id, name, letInBy }: MemberIdentity): MemberSummary {
    const isEstablished =
      id === this.#self.id || this.#list.members.has(id) || this.#tokenJoinerIds.has(id);
    return {
      name,
      id,
      fingerprint: formatFingerprint(fromHex(id)),
      isMember: true,
      letInBy: letInBy === UNKNOWN_PEER ? null : letInBy,
      newSinceMs: isEstablished ? null : (this.#hosts.get(id)?.seenMs ?? null),
      removedBy: null,
    };
  }

  /**
   * Returns the current network password, or null if the network still uses its initial password.
   */
  password(): string | null {
    const { secret, author } = this.#list;
    const isUserChosen =
      this.#password.secret === null && equalBytes(secret, getPasswordSecret(this.#password));
    if (author === '' || isUserChosen) return null;
    return formatNetworkPassword(this.door, secret);
  }

  passwordForLegacyPeers(): Uint8Array {
    const password = this.password();
    return password === null ? this.#password.text : encodeUtf8(password);
  }

  /**
   * Returns whether the given password is the current network password or one of its predecessors.
   */
  knows(password: NetworkPassword): boolean {
    const { tag } = createInitialMembershipList(getPasswordSecret(password));
    const isKnown = this.#list.tag === tag || this.#list.replaced.has(tag);
    return isKnown && equalBytes(password.psk, this.door);
  }

  /**
   * Returns whether a peer knows only an outdated network password.
   * @param id The ID of the membership list that the peer uses.
   */
  isOutdated(id: string): boolean {
    return [...this.#list.replaced.keys()].some((tag) => computeInitialListId(tag) === id);
  }

  /** An identifier for the current network password. It stays the same across restarts. */
  get passwordId(): string {
    return this.#list.alias;
  }

  /**
   * Admits a host that has authenticated its key while redeeming a join token issued by this host.
   */
  admit(name: PeerName, publicKey: Uint8Array): void {
    const card = createMemberIdentity(name, publicKey, this.#self.name);
    for (const id of this.#tokenJoinerIds) if (!this.isMember(id)) this.#tokenJoinerIds.delete(id);
    this.#tokenJoinerIds.add(card.id);
    this.#admit(card);
    // The joining host may be a clone of this host, which has the same peer name until its router
    // starts. Make sure that this host keeps the name.
    this.keepName();
    this.onChanged();
  }

  /**
   * Writes a membership list that excludes the named hosts. The list's secret becomes the new
   * network password, and the removed hosts never receive it.
   * @param readmitted Previously removed hosts that become members again.
   */
  remove(
    names: readonly PeerName[],
    readmitted: readonly PeerName[] = [],
  ): MembershipChangeProgress {
    const { byName } = this.#view;
    const number = this.#list.number + 1;
    const removed = new Map(this.#list.removed);
    const members = new Map<string, PeerName>();
    for (const [id, name] of this.#names()) {
      // If several keys claim a peer name, only the trusted key is carried over to the new list.
      const isChosen = !this.#hosts.has(id) || byName.get(name)?.id === id;
      if (id === this.#self.id) members.set(id, name);
      else if (names.includes(name)) removed.set(id, { name, by: this.#self.name, number });
      else if (isChosen) members.set(id, name);
    }
    for (const [id, { name }] of removed) if (readmitted.includes(name)) members.set(id, name);
    for (const id of members.keys()) removed.delete(id);
    const secret = this.#deps.random.bytes(NETWORK_SECRET_BYTES);
    this.#write({ number, secret, members, removed, replaced: listSupersededTags(this.#list) });
    this.#lastWrittenAlias = this.#list.alias;
    this.onChanged();
    return this.change() as MembershipChangeProgress;
  }

  /** Changes the network password. */
  rotate(): MembershipChangeProgress {
    return this.remove([]);
  }

  /**
   * Adds the hosts that joined at least a day ago to the membership list. The network password does
   * not change.
   */
  listRecentJoiners(): void {
    const { number, members, removed, secret } = this.#list;
    const untilMs = this.#deps.wallMs() - LISTING_DELAY_MS;
    const due = [...this.#hosts.values()].filter(
      ({ card, seenMs }) => !members.has(card.id) && seenMs <= untilMs,
    );
    if (due.length === 0) return;
    const listed = due.map(({ card }) => [card.id, card.name] as const);
    const all = new Map([...members, ...listed, [this.#self.id, this.#self.name]]);
    const left = new Map([...removed].filter(([id]) => !all.has(id)));
    const replaced = listSupersededTags(this.#list);
    this.#write({ number: number + 1, secret, members: all, removed: left, replaced });
    this.onChanged();
  }

  /**
   * Returns the propagation status of the last removal or password change made by this host, or
   * null if it has made none since startup.
   */
  change(): MembershipChangeProgress | null {
    const alias = this.#lastWrittenAlias;
    if (alias === null) return null;
    const others = [...this.#view.byName.values()].filter(({ id }) => id !== this.#self.id);
    const hasConfirmed = ({ id }: MemberIdentity): boolean => {
      const follows = this.#hosts.get(id)?.vote?.follows ?? [];
      return follows.includes(alias) || follows[0] === this.#list.alias;
    };
    return {
      heard: others.filter(hasConfirmed).map(({ name }) => name),
      awaited: others.filter((card) => !hasConfirmed(card)).map(({ name }) => name),
    };
  }

  state(): StoredMembershipState {
    return {
      version: 1,
      roster: toHex(this.#list.bytes),
      hosts: [...this.#hosts.values()].map((host) => ({
        record: encodeMemberRecordHex(host),
        seenMs: host.seenMs,
        since: this.#knownSince.get(host.card.id) ?? this.#list.number,
      })),
      ownGuests: [...this.#tokenJoinerIds],
    };
  }

  /**
   * Returns a digest of the membership state. Hosts with equal digests have nothing to exchange.
   */
  digest(): Uint8Array {
    return this.#view.digest;
  }

  /** The local member record, with an admission tag for peers that do not know this host yet. */
  get own(): MemberRecord {
    const mark = computeAdmissionTag(this.#list.secret, this.#self.id);
    return { card: this.#self, mark, vote: this.#hosts.get(this.#self.id)?.vote ?? null };
  }

  /**
   * Returns the identities of all members. Each has an admission tag, for receivers that know the
   * secret but do not have the membership list.
   */
  cards(): readonly MemberRecord[] {
    const { secret } = this.#list;
    return [...this.#hosts.values()].map(({ card }) => ({
      card,
      mark: computeAdmissionTag(secret, card.id),
      vote: null,
    }));
  }

  /**
   * Checks whether a host may connect as a member. Returns null if it may, or otherwise the reason
   * for refusing it. The caller must have authenticated the host's key.
   */
  refusalOf({ card: { id }, mark }: MemberRecord): MembershipRefusalReason | null {
    if (this.isMember(id) || mark === computeAdmissionTag(this.#list.secret, id)) return null;
    return this.#list.removed.has(id) ? 'removed' : 'new-password';
  }

  /** Trusts the key of a member whose session is starting. */
  welcome(host: MemberRecord): void {
    const { card } = host;
    const trusted = this.#view.byName.get(card.name);
    if (trusted?.id === card.id || this.refusalOf(host) !== null) return;
    this.#admit({ ...card, turn: Math.max(card.turn, nextGeneration(trusted?.turn ?? -1)) });
    // Stop trusting the previous key for this peer name. If its host were still running, the
    // duplicate name check would have refused this session.
    this.releaseName(card.name);
    this.onChanged();
  }

  /**
   * Stops trusting the key of a peer that has authenticated as a legacy peer. That host has been
   * downgraded to Weave Net 2 and no longer signs its messages.
   */
  admitLegacyPeer(name: PeerName): void {
    if (this.keyOf(name) === null || name === this.#self.name) return;
    const { turn } = this.#view.byName.get(name) as MemberIdentity;
    this.#admit(createMemberIdentity(name, ALL_ZERO_HOST_KEY, UNKNOWN_PEER, nextGeneration(turn)));
    this.releaseName(name);
    this.onChanged();
  }

  /**
   * The ID of the current membership list, which hosts compare with each other. It is not secret.
   */
  get rosterId(): string {
    return this.#list.id;
  }

  /**
   * Returns the encoded membership list to send to a peer. Returns null if the peer already has
   * this list, or if the network still uses its initial, empty list.
   * @param known The ID of the list that the peer uses.
   */
  rosterBeyond(known: string): Uint8Array | null {
    return this.#list.id === known || this.#list.author === '' ? null : this.#list.bytes;
  }

  /** Returns all members by host ID. */
  hosts(): ReadonlyMap<string, KnownMemberRecord> {
    return this.#hosts;
  }

  /**
   * Returns the records of other members that voted for this host's membership list. A peer with a
   * conflicting list counts these votes to decide which list to use.
   */
  supportingVotes(): readonly MemberRecord[] {
    const others = [...this.#hosts.values()].filter(
      ({ card, vote }) =>
        card.id !== this.#self.id && vote !== null && isVoteForList(vote, this.#list),
    );
    return others.sort((a, b) => (a.card.id < b.card.id ? -1 : 1)).slice(0, MAX_DECIDING_VOTES);
  }

  /**
   * Merges a membership update from another host. Each new vote costs one signature verification.
   * @param from The sender, or null if the records are authenticated only by their admission tags.
   * @throws {DecodeError} If the membership list is invalid.
   */
  learn({ roster, hosts }: MembershipUpdate, from: MemberRecord | null): void {
    const before = this.digest();
    try {
      const records = (from === null ? hosts : [...hosts, from]).map((host) =>
        this.#verifyVote(host),
      );
      if (roster !== null)
        this.#evaluateList(decodeMembershipList(roster, this.#deps.isSigned), records);
      if (from !== null && this.refusalOf(from) !== null) return;
      // Skip the sender's own record if the sender is not a member yet. That record is added when
      // the sender's session starts.
      const shouldMerge = ({ card }: MemberRecord): boolean =>
        card.id !== from?.card.id || this.isMember(card.id);
      for (const record of records.filter(shouldMerge)) this.#add(record);
    } finally {
      // Report any changes that were applied, even if an error followed.
      if (!equalBytes(before, this.digest())) this.onChanged();
    }
  }

  /**
   * Checks the vote in a received member record. Returns the record unchanged if the vote is new
   * and correctly signed. Otherwise returns the record without its vote.
   */
  #verifyVote(host: MemberRecord): MemberRecord {
    const { card, vote } = host;
    const known = this.#hosts.get(card.id)?.vote?.version ?? 0;
    if (vote === null) return host;
    const shouldMerge =
      vote.version > known && isVoteSignedBy(card, vote, this.#deps.isSigned ?? isSignedBy);
    return shouldMerge ? host : { ...host, vote: null };
  }

  #evaluateList(received: MembershipList, records: readonly MemberRecord[]): void {
    const local = this.#list;
    const isFirst = local.author === '';
    if (
      received.id === local.id ||
      supersedesMembershipList(local, received) ||
      received.removed.has(this.#self.id)
    )
      return;
    if (!isFirst && received.number > local.number + MAX_NUMBER_STEP) return;
    if (supersedesMembershipList(received, local) && !local.removed.has(received.author))
      this.#adoptList(received);
    else {
      const first = this.#hasMoreVotes(received, records) ? received : local;
      const second = first === local ? received : local;
      // Merge the two membership lists only if the author of the losing list is a member of the
      // winning list. Otherwise the losing list may have been written by a removed host, so it is
      // discarded.
      if (first.members.has(second.author)) this.#write(mergeMembershipLists(first, second));
      else if (first === received) this.#adoptList(received);
    }
  }

  /**
   * Decides between two conflicting membership lists, and returns whether the received list wins
   * the vote. Votes are counted from hosts that were already known before the two lists diverged.
   * An attacker therefore cannot gain votes by creating new keys.
   */
  #hasMoreVotes(received: MembershipList, records: readonly MemberRecord[]): boolean {
    const local = this.#list;
    const votes = new Map<string, MembershipVote>();
    for (const { card, vote } of [...this.#hosts.values(), ...records]) {
      const isNamed = [local, received].some(
        ({ members, removed }) => members.has(card.id) || removed.has(card.id),
      );
      if (vote !== null && isNamed) votes.set(card.id, vote);
    }
    const common = findCommonAncestorNumber(local, received);
    const since = (id: string): number => this.#knownSince.get(id) ?? Number.POSITIVE_INFINITY;
    const old = [...votes].filter(([id]) => since(id) <= common);
    const voters = (old.length > 0 ? old : [...votes])
      .filter(([, vote]) => isVoteForList(vote, local) !== isVoteForList(vote, received))
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .slice(0, MAX_DECIDING_VOTES);
    const lead = voters.reduce(
      (sum, [, vote]) => sum + (isVoteForList(vote, received) ? 1 : -1),
      0,
    );
    if (lead !== 0) return lead > 0;
    const [longestKnown] = voters.sort(([a], [b]) => since(a) - since(b) || (a < b ? -1 : 1));
    return longestKnown === undefined
      ? received.id < local.id
      : isVoteForList(longestKnown[1], received);
  }

  #write(content: MembershipListContent): void {
    this.#adoptList(signMembershipList(content, this.#self.name, this.hostKey));
  }

  #adoptList(roster: MembershipList): void {
    const { number } = this.#list;
    const tokenJoiners = [...this.#tokenJoinerIds].flatMap((id) => this.#hosts.get(id)?.card ?? []);
    const own = this.#hosts.get(this.#self.id)?.vote ?? null;
    this.#list = roster;
    this.#cachedView = null;
    for (const [id, host] of this.#hosts) {
      if (roster.members.has(id)) {
        if (host.mark !== '') this.#hosts.set(id, { ...host, mark: '' });
      } else if (host.mark !== computeAdmissionTag(roster.secret, id)) this.#hosts.delete(id);
    }
    for (const card of tokenJoiners) {
      // Readmit the hosts that joined with a token from this host, because the author of the new
      // membership list may not have known about them. Skip hosts that may have been removed
      // deliberately.
      const isLost = roster.removed.has(card.id) || !hasAllRemovalsSince(number, roster.removed);
      if (!this.isMember(card.id) && !isLost) this.#admit(card);
    }
    this.keyChanges++;
    this.#vote(own);
  }

  /**
   * Updates this host's vote, which is its signed statement of the membership list that it uses.
   * @param last This host's previous vote, or null if there is none.
   */
  #vote(last: MembershipVote | null): void {
    const before = last?.follows ?? [];
    const follows = [...new Set([this.#list.alias, ...before])].slice(0, MAX_LISTS_PER_VOTE);
    const next = { version: (last?.version ?? 0) + 1, follows };
    const isSame = last !== null && follows.join() === before.join();
    const vote = isSame ? last : signMembershipVote(this.hostKey, this.#self.id, next);
    this.#put({ ...this.own, vote }, this.#deps.wallMs());
  }

  #admit(card: MemberIdentity): void {
    this.#add({ card, mark: computeAdmissionTag(this.#list.secret, card.id), vote: null });
  }

  #add({ card, mark, vote }: MemberRecord, seenMs = this.#deps.wallMs()): void {
    const { id } = card;
    const known = this.#hosts.get(id);
    const isListed = this.#list.members.has(id);
    const isAdmitted =
      known !== undefined || isListed || mark === computeAdmissionTag(this.#list.secret, id);
    if (!isAdmitted || (known === undefined && this.#hosts.size >= MAX_PEERS)) return;
    const trusted = this.#trustedKeys.get(card.name)?.turn ?? card.turn;
    const merged = known === undefined ? card : mergeMemberIdentities(known.card, card);
    if (merged.turn > trusted + MAX_GENERATION_STEP) return;
    if (id === this.#self.id) this.#addSelf(merged, vote);
    else {
      const isNewer = (vote?.version ?? 0) > (known?.vote?.version ?? 0);
      const newest = isNewer ? vote : (known?.vote ?? null);
      const proof = isListed ? '' : known?.mark || mark;
      this.#put({ card: merged, mark: proof, vote: newest }, known?.seenMs ?? seenMs);
    }
  }

  /** Merges a peer's copy of the local member record, which may be newer than the state on disk. */
  #addSelf(card: MemberIdentity, vote: MembershipVote | null): void {
    const own = this.#hosts.get(card.id)?.vote ?? null;
    this.#self = mergeMemberIdentities(this.#self, card);
    this.#put({ ...this.own, vote: own ?? vote }, this.#deps.wallMs());
    if (vote === null || own === null || vote.version <= own.version) return;
    this.#vote({ ...vote, follows: own.follows.slice(1) });
  }

  #put(record: MemberRecord, seenMs: number): void {
    const { card, vote } = record;
    const { id, turn, letInBy } = card;
    const known = this.#hosts.get(id);
    const isListed = this.#list.members.has(id);
    const digest = sha256TruncatedTo64Bits([id, turn, letInBy, vote?.version ?? 0].join());
    if (known?.digest === digest) return;
    if (known === undefined || known.card.turn !== turn) this.keyChanges++;
    this.#hosts.set(id, { ...record, mark: isListed ? '' : record.mark, digest, seenMs });
    if (!this.#knownSince.has(id)) this.#knownSince.set(id, this.#list.number + (isListed ? 0 : 1));
    if (this.#knownSince.size > 2 * MAX_PEERS) {
      for (const knownId of this.#knownSince.keys())
        if (!this.isMember(knownId)) this.#knownSince.delete(knownId);
    }
    this.#cachedView = null;
  }

  /**
   * Returns the names of all members by host ID, including members whose identity has not arrived
   * yet.
   */
  #names(): ReadonlyMap<string, PeerName> {
    const cards = [...this.#hosts.values()].map(({ card }) => [card.id, card.name] as const);
    return new Map([...this.#list.members, ...cards]);
  }

  get #view(): DerivedState {
    this.#cachedView ??= this.#makeView();
    return this.#cachedView;
  }

  #makeView(): DerivedState {
    const cards = new Map<string, MemberIdentity>();
    let sum = 0n;
    for (const [id, { card, digest }] of this.#hosts) {
      cards.set(id, card);
      sum ^= digest;
    }
    const hash = createHash('sha256').update(`${this.#list.id} ${sum}`).digest();
    const keys = selectTrustedKeys(cards, this.#self, this.#trustedKeys);
    this.#trustedKeys = keys.byName;
    return { ...keys, digest: new Uint8Array(hash.subarray(0, MEMBERS_DIGEST_BYTES)) };
  }
}

const nextGeneration = (turn: number): number => Math.min(turn + 1, MAX_GENERATION);

/**
 * Returns the secret part of a network password. A password that the user chose has no separate
 * secret part. In that case the secret is derived from the pre-shared key, which is just as hard to
 * guess.
 */
const getPasswordSecret = ({ secret, psk: door }: NetworkPassword): Uint8Array =>
  secret ??
  new Uint8Array(createHash('sha256').update('weave-net first secret').update(door).digest());
