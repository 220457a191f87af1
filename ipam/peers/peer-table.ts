/**
 * Tracks what the allocator knows about other peers: their nicknames, which of them are v3 peers,
 * how long range owners have been absent, which are revoked, and the automatic takeover delay.
 */
import { MAX_PEERS } from '../../lib/core/limits.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { IpamMembershipView, IpamMeshView, IpamOptions } from '../allocator-types.ts';

/**
 * Minimum delay before an unreachable peer's ranges are taken over automatically. The delay must be
 * well above the one or two minutes that it takes to detect a lost connection.
 */
export const MIN_AUTO_TAKEOVER_DELAY_MS = 5 * 60_000;

/**
 * The time that a change to the IPAM ring is assumed to need to reach all connected peers. It is
 * long enough for the periodic gossip to be sent several times.
 */
const COMMON_KNOWLEDGE_MS = 2 * 60_000;

export class IpamPeerTable {
  readonly #options: IpamOptions;
  readonly #mesh: IpamMeshView;
  readonly #membership: IpamMembershipView | null;
  #revokedOwners: ReadonlySet<PeerName> = new Set();
  /** Nicknames of the peers in the topology or the IPAM ring. Holds at most MAX_PEERS entries. */
  readonly #nicknames = new Map<PeerName, string>();
  /**
   * The peers that are known to run version 3 rather than Weave Net 2. Holds at most MAX_PEERS
   * entries.
   */
  readonly #v3Peers = new Set<PeerName>();
  /**
   * The last known UID of each peer. A change of UID shows that the peer's router has restarted.
   * Holds at most MAX_PEERS entries.
   */
  readonly #uids = new Map<PeerName, bigint>();
  /**
   * Peers that have restarted and have not sent an IPAM message since. Such a peer must not be sent
   * v3 messages, because it may have been downgraded. Weave Net 2 hangs permanently when it
   * receives an unknown message type.
   */
  readonly #restartedPeers = new Set<PeerName>();
  /**
   * Time at which each absent range owner left the topology. Holds at most one entry per owner in
   * the IPAM ring.
   */
  readonly #goneSinceMs = new Map<PeerName, number>();
  /**
   * Time at which each peer was first seen to own a range. Holds at most one entry per owner in the
   * IPAM ring.
   */
  readonly #ownerSinceMs = new Map<PeerName, number>();
  /**
   * Peers that lost all of their address ranges while another range owner was unreachable. They
   * still count as voters in a takeover of the unreachable owner's ranges. Otherwise, each takeover
   * would shrink the quorum, and a minority partition could remove the other peers one by one.
   * Holds at most MAX_PEERS entries.
   */
  readonly #formerOwners = new Map<PeerName, { sinceMs: number; untilMs: number }>();
  /** The peers that were in the mesh topology when `refresh` was last called. */
  #knownPeers: ReadonlySet<PeerName>;
  /**
   * The `--ipalloc-reclaim-after` delay in each peer's last handshake, with Infinity for never.
   * Holds at most MAX_PEERS entries.
   */
  readonly #reclaimDelaysMs = new Map<PeerName, number>();
  /**
   * The time at which this peer first loaded, created or received an IPAM ring since the router
   * started. Null if it has no ring yet.
   */
  #firstRingMs: number | null = null;
  #revision = 0;
  #byNickname = { revision: -1, peers: new Map<string, PeerName[]>() };

  constructor(
    options: IpamOptions,
    mesh: IpamMeshView,
    membership: IpamMembershipView | null = null,
  ) {
    this.#membership = membership;
    this.#options = options;
    this.#mesh = mesh;
    this.#knownPeers = new Set([options.localPeer]);
    this.#nicknames.set(options.localPeer, options.nickname);
    this.#v3Peers.add(options.localPeer);
  }

  /** A counter that is incremented whenever `nicknames` or `v3Peers` changes. */
  get revision(): number {
    return this.#revision;
  }

  get nicknames(): ReadonlyMap<PeerName, string> {
    return this.#nicknames;
  }

  get v3Peers(): ReadonlySet<PeerName> {
    return this.#v3Peers;
  }

  /** The peers in the topology, including the local peer. */
  get knownPeers(): ReadonlySet<PeerName> {
    return this.#knownPeers;
  }

  /** The revoked hosts that still own ranges. The set is replaced, not modified, if they change. */
  get revokedOwners(): ReadonlySet<PeerName> {
    return this.#revokedOwners;
  }

  /** Returns whether an admin has removed the peer, and the peer has left the topology. */
  isRevoked(peer: PeerName): boolean {
    return !this.#knownPeers.has(peer) && this.#membership?.isRevoked(peer) === true;
  }

  /** Returns the range owners that count towards a majority, which revoked hosts do not. */
  votingOwners(owners: ReadonlySet<PeerName>): ReadonlySet<PeerName> {
    if (this.#revokedOwners.size === 0) return owners;
    return owners.difference(this.#revokedOwners);
  }

  /** Returns the admins, including offline ones, sorted by peer name. */
  admins(): PeerName[] {
    return [...(this.#membership?.admins() ?? [])].sort((a, b) => a - b);
  }

  /**
   * Returns whether enough admins are connected to release a revoked host's ranges. That takes more
   * than half of them, or half including the one that admitted the host (failing that, the first).
   * At most one side of a partition qualifies, whichever workers the sides have revoked.
   */
  reachesAdminQuorum(target: PeerName, admins = this.admins()): boolean {
    const reached = admins.filter((admin) => this.#knownPeers.has(admin));
    if (2 * reached.length !== admins.length) return 2 * reached.length > admins.length;
    const admitter = this.#membership?.admitterOf(target);
    const tieBreaker = admins.find((admin) => admin === admitter) ?? admins[0];
    return tieBreaker !== undefined && reached.includes(tieBreaker);
  }

  /**
   * Returns the connected admin that takes over a revoked host's ranges. The one that admitted the
   * host comes first, so that it has blocks for its next hosts even in a partition.
   */
  heirOf(target: PeerName, admins: readonly PeerName[]): PeerName | undefined {
    const able = admins.filter((admin) => this.#knownPeers.has(admin) && this.v3Peers.has(admin));
    const admitter = this.#membership?.admitterOf(target);
    return able.find((admin) => admin === admitter) ?? able[0];
  }

  /** This peer's own `--ipalloc-reclaim-after` delay, or null if the option is not set. */
  get reclaimAfterMs(): number | null {
    return this.#options.reclaimAfterMs;
  }

  /**
   * Returns the delay after which a peer permits the automatic takeover of its ranges. The result
   * is Infinity for never, and undefined if the peer has sent no handshake to this router.
   */
  reclaimDelayMsOf(peer: PeerName): number | undefined {
    return this.#reclaimDelaysMs.get(peer);
  }

  isReachable(peer: PeerName): boolean {
    return peer === this.#options.localPeer || this.#mesh.isReachable(peer);
  }

  targetCount(): number {
    return this.#mesh.targetCount();
  }

  isCloned(): boolean {
    return this.#mesh.isCloned();
  }

  isAbsenceExpected(peer: PeerName): boolean {
    if (this.isRevoked(peer)) return true;
    return !this.#knownPeers.has(peer) && this.#mesh.isAbsenceExpected(peer);
  }

  isEphemeral(peer: PeerName): boolean {
    return this.#mesh.isEphemeral?.(peer) === true;
  }

  /** Leaves out the ephemeral peers, unless there are no others. */
  preferPermanent(candidates: readonly PeerName[]): readonly PeerName[] {
    const permanent = candidates.filter((peer) => !this.isEphemeral(peer));
    return permanent.length > 0 ? permanent : candidates;
  }

  /** Returns how long an owner has been absent from the topology, or 0 if it is present. */
  absentForMs(peer: PeerName, nowMs: number): number {
    const since = this.#goneSinceMs.get(peer);
    return since === undefined ? 0 : nowMs - since;
  }

  /** Returns the time at which an owner left the topology, or null if it is present. */
  goneSinceMs(peer: PeerName): number | null {
    return this.#goneSinceMs.get(peer) ?? null;
  }

  /**
   * Returns the peers that may vote on taking over an unreachable peer's address ranges. `lostAtMs`
   * is the time at which that peer became unreachable.
   *
   * A voter must have owned address ranges for at least COMMON_KNOWLEDGE_MS before `lostAtMs`. That
   * is long enough for every peer to have learnt about the voter. Both sides of a network partition
   * therefore have the same list of voters, and only one side can have a majority.
   *
   * This router cannot know how long peers owned their ranges before it started. Owners in the
   * first IPAM ring that it saw are therefore assumed to have owned their ranges for long enough.
   */
  takeoverVoters(lostAtMs: number): PeerName[] {
    return this.#votersAt(lostAtMs, (sinceMs) =>
      sinceMs === this.#firstRingMs ? Number.NEGATIVE_INFINITY : sinceMs,
    );
  }

  /**
   * Returns the peers whose votes count when this peer takes over an unreachable peer's address
   * ranges. A peer's vote counts if this router first saw that peer own ranges at least
   * COMMON_KNOWLEDGE_MS before `lostAtMs`.
   *
   * Unlike `takeoverVoters`, this method makes no exception for the owners in the IPAM ring that was
   * loaded from disk, because that ring may be stale.
   */
  requiredTakeoverVoters(lostAtMs: number): PeerName[] {
    return this.#votersAt(lostAtMs, (sinceMs) => sinceMs);
  }

  nicknameOf(peer: PeerName): string {
    const nickname = this.#nicknames.get(peer) ?? '';
    return this.#mesh.displayName?.(peer, nickname) ?? nickname;
  }

  /**
   * Returns a peer's display name for log and error messages. This is normally its nickname. If the
   * nickname is unknown or not unique, the result includes the MAC-style peer name.
   */
  describe(peer: PeerName): string {
    const nickname = this.nicknameOf(peer);
    const isUnique =
      nickname !== '' && this.#announcersOf(nickname).every((other) => other === peer);
    return isUnique ? nickname : this.describeInFull(peer);
  }

  /** Formats a peer as `82:00:00:00:00:01(host1)`, omitting the nickname if it is unknown. */
  describeInFull(peer: PeerName): string {
    const nickname = this.nicknameOf(peer);
    return formatPeerName(peer) + (nickname === '' ? '' : `(${nickname})`);
  }

  /** Returns all peers for which gossip has announced this nickname. */
  #announcersOf(nickname: string): readonly PeerName[] {
    if (this.#byNickname.revision !== this.#revision) {
      const peers = new Map<string, PeerName[]>();
      for (const [peer, name] of this.#nicknames) {
        const named = peers.get(name);
        if (named === undefined) peers.set(name, [peer]);
        else named.push(peer);
      }
      this.#byNickname = { revision: this.#revision, peers };
    }
    return this.#byNickname.peers.get(nickname) ?? [];
  }

  learnNicknames(nicknames: ReadonlyMap<PeerName, string>): void {
    for (const [peer, nickname] of nicknames) {
      if (peer === this.#options.localPeer) continue;
      if (this.#nicknames.size >= MAX_PEERS && !this.#nicknames.has(peer)) continue;
      this.#setNickname(peer, nickname);
    }
  }

  #setNickname(peer: PeerName, nickname: string): void {
    if (this.#nicknames.get(peer) === nickname) return;
    this.#nicknames.set(peer, nickname);
    this.#revision++;
  }

  /**
   * Records the peers that a gossip message lists as running version 3. Returns whether any of them
   * were not known to do so before.
   * @param speaker The peer that sent the list, or null if it is unknown.
   */
  learnV3Peers(v3Peers: ReadonlySet<PeerName>, speaker: PeerName | null): boolean {
    const before = this.#v3Peers.size;
    if (speaker !== null && v3Peers.has(speaker)) this.#restartedPeers.delete(speaker);
    for (const peer of v3Peers) {
      if (this.#v3Peers.size < MAX_PEERS && !this.#restartedPeers.has(peer))
        this.#v3Peers.add(peer);
    }
    const isChanged = this.#v3Peers.size > before;
    if (isChanged) this.#revision++;
    return isChanged;
  }

  /** Returns whether the peer is currently known to understand v3 IPAM messages. */
  isV3Peer(peer: PeerName): boolean {
    this.#checkForRestart(peer);
    return this.#v3Peers.has(peer);
  }

  /** Marks a peer as a legacy peer after it has sent a message in the legacy format. */
  markLegacy(peer: PeerName): void {
    if (peer !== this.#options.localPeer && this.#v3Peers.delete(peer)) this.#revision++;
  }

  /** Records the delay from a peer's signed handshake. It applies only to that peer's ranges. */
  learnReclaimDelay(peer: PeerName, afterMs = Number.POSITIVE_INFINITY): void {
    if (this.#reclaimDelaysMs.size < MAX_PEERS || this.#reclaimDelaysMs.has(peer))
      this.#reclaimDelaysMs.set(peer, afterMs);
  }

  /** Rereads the topology. */
  refresh(owners: ReadonlySet<PeerName>, nowMs: number): void {
    const known = new Set<PeerName>([this.#options.localPeer]);
    for (const { name, nickname } of this.#mesh.peers()) {
      known.add(name);
      this.#checkForRestart(name);
      // The topology has an empty nickname for a peer whose details have not arrived yet. Don't let
      // that overwrite a nickname that was learnt from IPAM gossip.
      if (nickname !== '' && this.#nicknames.size < MAX_PEERS) this.#setNickname(name, nickname);
    }
    this.#knownPeers = known;
    const revoked = [...owners].filter((peer) => this.isRevoked(peer));
    const before = this.#revokedOwners;
    if (revoked.length !== before.size || !revoked.every((peer) => before.has(peer)))
      this.#revokedOwners = new Set(revoked);
    if (owners.size > 0) this.#firstRingMs ??= nowMs;
    for (const owner of owners) {
      if (!this.#ownerSinceMs.has(owner)) this.#ownerSinceMs.set(owner, nowMs);
      if (known.has(owner)) this.#goneSinceMs.delete(owner);
      else if (!this.#goneSinceMs.has(owner)) this.#goneSinceMs.set(owner, nowMs);
    }
    for (const peer of this.#goneSinceMs.keys()) {
      if (!owners.has(peer)) this.#goneSinceMs.delete(peer);
    }
    for (const [peer, sinceMs] of this.#ownerSinceMs) {
      if (owners.has(peer)) continue;
      this.#ownerSinceMs.delete(peer);
      const isRoom = this.#formerOwners.size < MAX_PEERS;
      if (isRoom && !before.has(peer)) this.#formerOwners.set(peer, { sinceMs, untilMs: nowMs });
    }
    // When hosts keep coming and going, some owner is always absent. Keep only the former owners
    // that can still vote on one of the absent ones.
    const firstLossMs = Math.min(...this.#goneSinceMs.values());
    for (const [peer, { untilMs }] of this.#formerOwners) {
      if (untilMs <= firstLossMs - COMMON_KNOWLEDGE_MS) this.#formerOwners.delete(peer);
    }
  }

  #checkForRestart(peer: PeerName): void {
    const uid = this.#mesh.uidOf(peer);
    if (uid === 0n || peer === this.#options.localPeer) return;
    const before = this.#uids.get(peer);
    if (before === uid || (before === undefined && this.#uids.size >= MAX_PEERS)) return;
    this.#uids.set(peer, uid);
    if (before === undefined) return;
    this.#v3Peers.delete(peer);
    this.#restartedPeers.add(peer);
    this.#revision++;
  }

  /** Forgets peers that are in neither the IPAM ring nor the topology. */
  prune(owners: ReadonlySet<PeerName>): void {
    const isUnknown = (peer: PeerName): boolean => !owners.has(peer) && !this.#knownPeers.has(peer);
    for (const peer of this.#nicknames.keys())
      if (isUnknown(peer) && this.#nicknames.delete(peer)) this.#revision++;
    for (const peer of this.#v3Peers)
      if (isUnknown(peer) && this.#v3Peers.delete(peer)) this.#revision++;
    // A handshake can arrive before its sender is in the topology, so keep delays while they fit.
    if (this.#reclaimDelaysMs.size >= MAX_PEERS) {
      for (const peer of this.#reclaimDelaysMs.keys())
        if (isUnknown(peer)) this.#reclaimDelaysMs.delete(peer);
    }
    for (const peer of this.#uids.keys()) {
      if (!isUnknown(peer)) continue;
      this.#uids.delete(peer);
      this.#restartedPeers.delete(peer);
    }
  }

  #votersAt(lostAtMs: number, age: (sinceMs: number) => number): PeerName[] {
    const atMs = lostAtMs - COMMON_KNOWLEDGE_MS;
    const voters = new Set<PeerName>();
    for (const [peer, sinceMs] of this.#ownerSinceMs) if (age(sinceMs) <= atMs) voters.add(peer);
    for (const [peer, { sinceMs, untilMs }] of this.#formerOwners) {
      if (age(sinceMs) <= atMs && untilMs > atMs) voters.add(peer);
    }
    return [...voters].filter((peer) => !this.isRevoked(peer));
  }
}
