/**
 * Tracks which peers are absent, and whether their absence is expected.
 *
 * Each host publishes two records. The first says whether the host is running, was stopped or has
 * left permanently. The second lists the absent hosts for which its operator has run `weave forget`
 * or `weave rmpeer`. Peers stop dialling those hosts until they return.
 *
 * An admin publishes a third record, the roll call, before it expires absent hosts. A listed host
 * then announces its state again. Both records are signed, and spread from neighbour to neighbour
 * without a route, so a forged topology cannot make a running host seem dead.
 *
 * The records have the following fields, with sizes in bytes:
 *
 *   host state     UID 8 ‖ state 1 (0 running, 1 stopped, 2 left)
 *   absent hosts   for each host: peer name 6 ‖ reason 1 (0 forgotten, 1 removed)
 *                  ‖ version of that host's state record 6
 *   roll call      for each host: peer name 6
 */

import { ByteReader, ByteWriter, equalBytes } from '../../lib/core/bytes.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from './signed-record.ts';

/**
 * The presence of a peer:
 *
 *   here      The peer is reachable.
 *   stopped   Its router shut down cleanly and will probably start again.
 *   left      It ran `weave reset`, or another host ran `weave forget` for it. Its former
 *             neighbours stop dialling it.
 *   removed   A host ran `weave rmpeer` or `weave remove`. It is also dropped from lists of
 *             configured peers.
 *   missing   It disappeared without notice, or stopped over an hour ago. This is an error.
 */
export type PeerPresence = 'here' | 'stopped' | 'left' | 'removed' | 'missing';

const STATES = ['here', 'stopped', 'left'] as const;
export type AnnouncedHostState = (typeof STATES)[number];
const DISMISSALS = ['left', 'removed'] as const;
export type PeerDepartureKind = (typeof DISMISSALS)[number];

/** How long a cleanly stopped router may stay away before it is reported as missing. */
const GRACE_MS = 3600_000;
/**
 * Maximum number of hosts that each router lists as dropped with `weave forget` or `weave rmpeer`.
 * The most recent entries are kept.
 */
const MAX_DISMISSED = 256;
/** Maximum number of hosts in a roll call, which must fit in one record. */
const MAX_CALLED = 5_000;

interface HostStateRecord {
  readonly uid: bigint;
  readonly state: AnnouncedHostState;
  readonly version: number;
  /** The time at which this record was received. */
  readonly receivedAtMs: number;
}

interface PeerDismissal {
  readonly kind: PeerDepartureKind;
  /**
   * The version of the host's last state announcement before it was forgotten or removed, or 0 if
   * it had made none. An announcement with a different version means that the host has come back.
   */
  readonly version: number;
}

export interface PeerPresenceTrackerDeps {
  readonly localPeer: PeerName;
  readonly records: Pick<RecordPubSub, 'subscribe' | 'publish'>;
  /** Returns the host's UID, or 0 if the host is unreachable. */
  readonly uidOf: (host: PeerName) => bigint;
  /** Returns whether an admin has removed the host with `weave remove`. */
  readonly isRevoked: (host: PeerName) => boolean;
  readonly nowMs: () => number;
  /**
   * Called when any host announces a new state, or changes its list of forgotten and removed hosts.
   */
  readonly onChange: () => void;
}

export class PeerPresenceTracker {
  readonly #deps: PeerPresenceTrackerDeps;
  /**
   * The latest state (running, stopped or left) that each peer has announced. The map has at most
   * one entry per host in the record store or the trust store.
   */
  readonly #announcedStates = new Map<PeerName, HostStateRecord>();
  /**
   * The hosts that each peer has dropped with `weave forget` or `weave rmpeer`, keyed by that peer.
   * The map has at most one entry per host in the record store.
   */
  readonly #dismissed = new Map<PeerName, ReadonlyMap<PeerName, PeerDismissal>>();
  /** The time of the last call to `announceLateHosts`. */
  #lateCheckMs = 0;
  #localState: AnnouncedHostState = 'here';
  /** The content of this host's latest roll call. */
  #rollCall: Uint8Array = new Uint8Array(0);

  constructor(deps: PeerPresenceTrackerDeps) {
    const { records, nowMs, onChange } = deps;
    this.#deps = deps;
    const keep = <T>(map: Map<PeerName, T>, origin: PeerName, record: T | undefined): void => {
      // A host's state concerns only that host, but its dismissals may concern any.
      if (map.get(origin) !== record) announce(this, map === this.#dismissed ? this : origin);
      if (record === undefined) map.delete(origin);
      else map.set(origin, record);
      onChange();
    };
    records.subscribe(HOST_RECORD_TYPE.host, {
      decode: (content, { version }): HostStateRecord => {
        const reader = new ByteReader(content);
        const uid = reader.u64be();
        return { uid, state: STATES[reader.u8()] ?? 'here', version, receivedAtMs: nowMs() };
      },
      onRecords: (host, [record]) => keep(this.#announcedStates, host, record),
    });
    records.subscribe(HOST_RECORD_TYPE.absent, {
      decode: readDismissed,
      onRecords: (origin, [record]) => keep(this.#dismissed, origin, record),
    });
    records.subscribe(HOST_RECORD_TYPE.rollCall, {
      decode: (content) => isCalled(content, deps.localPeer),
      onRecords: (_, [isListed]) => {
        if (isListed) this.publishState(this.#localState);
      },
    });
  }

  /** Publishes a roll call for these hosts. Returns false if it is the same as the last one. */
  callRoll(hosts: readonly PeerName[]): boolean {
    const writer = new ByteWriter();
    for (const host of hosts.slice(0, MAX_CALLED)) writer.u48be(host);
    const content = writer.finish();
    if (equalBytes(content, this.#rollCall)) return false;
    this.#rollCall = content;
    this.#deps.records.publish(HOST_RECORD_TYPE.rollCall, 0, content);
    return true;
  }

  presenceOf(host: PeerName): PeerPresence {
    dependOn(this, host);
    const { uid, state, receivedAtMs } = this.#announcedStates.get(host) ?? UNKNOWN;
    const present = this.#deps.uidOf(host);
    // A stopped router stays in the topology for a few seconds, so check its announced state too.
    if (present !== 0n && (state === 'here' || uid !== present)) return 'here';
    if (this.#deps.isRevoked(host)) return 'removed';
    dependOn(this);
    for (const what of ['removed', 'left'] as const) {
      if (state === what || this.#isDismissed(host, what)) return what;
    }
    const isLate = this.#deps.nowMs() - receivedAtMs >= GRACE_MS;
    return state === 'stopped' && !isLate ? 'stopped' : 'missing';
  }

  /** Announces the stopped hosts whose GRACE_MS have ended since the last call. */
  announceLateHosts(): void {
    const nowMs = this.#deps.nowMs();
    for (const [host, { state, receivedAtMs }] of this.#announcedStates) {
      const lateAtMs = receivedAtMs + GRACE_MS;
      if (state === 'stopped' && lateAtMs > this.#lateCheckMs && lateAtMs <= nowMs)
        announce(this, host);
    }
    this.#lateCheckMs = nowMs;
  }

  /** Returns the time since the host's last state announcement was received. */
  msSinceAnnouncement(host: PeerName): number {
    const { receivedAtMs } = this.#announcedStates.get(host) ?? UNKNOWN;
    return this.#deps.nowMs() - receivedAtMs;
  }

  /** Returns true if the host has announced that it left, or the local operator has removed it. */
  hasLeftPermanently(host: PeerName): boolean {
    const { localPeer } = this.#deps;
    dependOn(this);
    const hasLeft = this.#announcedStates.get(host)?.state === 'left';
    return (
      this.presenceOf(host) !== 'here' &&
      (hasLeft || this.#isDismissedBy(localPeer, host, 'removed'))
    );
  }

  /** Returns whether the host itself has announced that it left, and has not returned. */
  hasAnnouncedDeparture(host: PeerName): boolean {
    return this.presenceOf(host) !== 'here' && this.#announcedStates.get(host)?.state === 'left';
  }

  /** Publishes the state of the local host. */
  publishState(state: AnnouncedHostState): void {
    const { localPeer, records, uidOf } = this.#deps;
    this.#localState = state;
    const content = new ByteWriter().u64be(uidOf(localPeer)).u8(STATES.indexOf(state));
    records.publish(HOST_RECORD_TYPE.host, 0, content.finish());
  }

  /**
   * Records that the local operator has run `weave forget` or `weave rmpeer` for an absent host.
   */
  recordDeparture(host: PeerName, kind: PeerDepartureKind): void {
    const version = this.#announcedStates.get(host)?.version ?? 0;
    const others = [...this.#localDismissals].filter(([name]) => name !== host);
    this.#publishDismissals([...others, [host, { kind, version }]]);
  }

  /**
   * Takes hosts off this router's list of forgotten and removed hosts if they are back in the
   * topology. This is the only way to notice the return of a Weave Net 2 peer, which does not
   * announce its state.
   */
  clearReturnedHosts(): void {
    const absent = [...this.#localDismissals].filter(([host]) => this.#deps.uidOf(host) === 0n);
    if (absent.length < this.#localDismissals.size) this.#publishDismissals(absent);
  }

  get #localDismissals(): ReadonlyMap<PeerName, PeerDismissal> {
    return this.#dismissed.get(this.#deps.localPeer) ?? new Map();
  }

  #publishDismissals(list: readonly (readonly [PeerName, PeerDismissal])[]): void {
    const latest = list.slice(-MAX_DISMISSED);
    this.#dismissed.set(this.#deps.localPeer, new Map(latest));
    announce(this);
    const writer = new ByteWriter();
    for (const [host, { kind, version }] of latest) {
      writer.u48be(host).u8(DISMISSALS.indexOf(kind)).u48be(version);
    }
    this.#deps.records.publish(HOST_RECORD_TYPE.absent, 0, writer.finish());
  }

  #isDismissed(host: PeerName, what: PeerDepartureKind): boolean {
    for (const origin of this.#dismissed.keys()) {
      if (this.#isDismissedBy(origin, host, what)) return true;
    }
    return false;
  }

  #isDismissedBy(origin: PeerName, host: PeerName, what: PeerDepartureKind): boolean {
    const dismissal = this.#dismissed.get(origin)?.get(host);
    const announced = this.#announcedStates.get(host);
    if (dismissal?.kind !== what) return false;
    // The announcement may have expired. It may also still be on its way, so another host's
    // dismissal, which could be outdated, is not enough.
    if (announced === undefined && origin === this.#deps.localPeer) return true;
    return dismissal.version === (announced?.version ?? 0);
  }
}

const UNKNOWN = { uid: 0n, state: 'here', receivedAtMs: 0 } as const;

function isCalled(content: Uint8Array, host: PeerName): boolean {
  const reader = new ByteReader(content);
  while (reader.remainingBytes > 0) if (reader.u48be() === host) return true;
  return false;
}

function readDismissed(content: Uint8Array): ReadonlyMap<PeerName, PeerDismissal> {
  const reader = new ByteReader(content);
  const all = new Map<PeerName, PeerDismissal>();
  while (reader.remainingBytes > 0 && all.size < MAX_DISMISSED) {
    const host = reader.u48be() as PeerName;
    const kind = DISMISSALS[reader.u8()];
    const version = reader.u48be();
    if (kind !== undefined) all.set(host, { kind, version });
  }
  return all;
}
