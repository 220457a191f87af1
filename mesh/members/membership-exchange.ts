/**
 * Decides which peers may have a session, and carries password rotations from neighbour to
 * neighbour. This is a sans-IO state machine: the owner passes in messages and the time, and calls
 * `processPending` after each input.
 *
 *   hello ──><── hello       Each side announces its CA key and presents its certificate.
 *   records ──><── records   Each side sends what the other needs to catch up, possibly nothing.
 *   accept ──><── accept     The session starts when a side has both sent and received this.
 *
 * A host sends another `hello` whenever its CA key changes, before or after admission, and both
 * sides then check each other again.
 *
 * Until a peer has shown a valid certificate, the only data from it that has any effect is records
 * that the trusted CA key signed. The peer's own certificate is not stored before the duplicate
 * name check has passed, because it could take the name from a running host.
 */
import { equalBytes } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
  type MembershipHello,
  type MembershipMessage,
  type MembershipRefusalReason,
} from './membership-messages.ts';
import type { AuthenticatedHost } from './membership-types.ts';
import type { NetworkMembership } from './network-membership.ts';
import {
  batchTrustRecords,
  computeHostKeyId,
  hasUnknownCriticalFlag,
  type TrustRecord,
} from './trust-record.ts';

/** The time limit for the whole exchange, which includes the duplicate name check. */
const ADMISSION_TIMEOUT_MS = 10_000;
/** How long a session may continue after one of its ends has moved to another CA key. */
const FOLLOW_TIMEOUT_MS = 5_000;
/** Maximum number of messages from a peer before its admission. An honest peer needs about five. */
const MAX_ADMISSION_MESSAGES = 16;
/** Per-neighbour limit on `hello` messages, each of which can be answered with a snapshot. */
const HELLO_RATE = { capacity: 32, refillMs: 1_000 } as const;
/** Maximum number of records in a `hello` message. The newest ones are sent. */
const MAX_HELLO_RECORDS = 4;
/**
 * Maximum size of a record in a `hello` message. It limits the memory that a peer can occupy before
 * its admission. A certificate that replaces 64 keys has about 2,300 bytes.
 */
const MAX_HELLO_RECORD_BYTES = 4_096;

/** The reason why a session was refused. `silent` means that the peer did not respond in time. */
export interface MembershipRejection {
  readonly reason: MembershipRefusalReason | 'silent';
  /** Whether the remote peer, rather than the local host, caused the rejection. */
  readonly isFromRemotePeer: boolean;
}

export interface MembershipExchangeDeps {
  readonly members: NetworkMembership;
  readonly send: (connId: number, payload: Uint8Array) => void;
  /**
   * Runs the duplicate name check for a peer that has a valid certificate. Returns true if no other
   * running host has the peer's name. Otherwise the owner must later call `checkNeighbour` or `forget`.
   */
  readonly isNameFree: (connId: number, nowMs: number) => boolean;
  /**
   * Called when the exchange ends, and when a neighbour stops being a member. A certified peer that
   * has this host's own name is reported without a rejection, so that the owner can resolve the
   * conflict.
   * @param rejection The reason for closing the session, or null if the session may start.
   */
  readonly onDecided: (
    connId: number,
    rejection: MembershipRejection | null,
    nowMs: number,
  ) => void;
}

interface NeighbourExchangeState extends AuthenticatedHost {
  readonly connId: number;
  readonly keyId: string;
  /** Whether the admission exchange is still in progress. */
  isPending: boolean;
  /** The time at which the session is closed unless the peer has passed the check, or Infinity. */
  deadlineMs: number;
  /** The peer's latest `hello`, or null before the first one. */
  hello: MembershipHello | null;
  /** The records of `hello` that have been verified, or null if they have not been checked yet. */
  verifiedRecords: readonly TrustRecord[] | null;
  /** This host's reply to the peer's latest `hello` message. A new CA key resets it. */
  reply: 'nothing' | 'empty' | 'records' | 'name-free';
  /** Whether the peer has sent a `records` message since its latest `hello` message. */
  hasSentRecords: boolean;
  /** Whether the peer has a valid certificate under the CA key that both ends trust. */
  isCertified: boolean;
  /** Whether that certificate is an admin's. */
  isAdmin: boolean;
  /** The CA key in this host's latest `hello`. */
  announcedCaKey: string;
  isAccepted: boolean;
  hasAccepted: boolean;
  /** The ID of the last record that the peer has confirmed. */
  confirmedRecordId: string | null;
  messageCount: number;
  readonly helloLimiter: TokenBucket;
}

export class MembershipExchange {
  readonly #deps: MembershipExchangeDeps;
  /** The peers by connection ID. There is at most one entry for each session. */
  readonly #neighbours = new Map<number, NeighbourExchangeState>();
  /** The records that this host has signed since the last call to `processPending`. */
  #unsentRecords: TrustRecord[] = [];
  #lastSignedId: string | null = null;
  #hasChanged = false;
  #nextDeadlineMs = Number.POSITIVE_INFINITY;

  constructor(deps: MembershipExchangeDeps) {
    this.#deps = deps;
    deps.members.subscribe(({ records, source }) => {
      this.#hasChanged = true;
      if (source !== 'local') return;
      this.#unsentRecords.push(...records.filter(({ isSnapshot }) => !isSnapshot));
      this.#lastSignedId = records.at(-1)?.id ?? this.#lastSignedId;
    });
  }

  /** Starts the exchange with a peer whose key the handshake has authenticated. */
  startExchange(connId: number, { name, publicKey }: AuthenticatedHost, nowMs: number): void {
    const neighbour: NeighbourExchangeState = {
      connId,
      name,
      publicKey,
      keyId: computeHostKeyId(publicKey),
      isPending: true,
      deadlineMs: Number.POSITIVE_INFINITY,
      hello: null,
      verifiedRecords: null,
      reply: 'nothing',
      hasSentRecords: false,
      isCertified: false,
      isAdmin: false,
      announcedCaKey: '',
      isAccepted: false,
      hasAccepted: false,
      confirmedRecordId: null,
      messageCount: 0,
      helloLimiter: new TokenBucket(HELLO_RATE, nowMs),
    };
    this.#neighbours.set(connId, neighbour);
    this.#setDeadline(neighbour, nowMs + ADMISSION_TIMEOUT_MS);
    this.#sendHello(neighbour);
  }

  forget(connId: number): void {
    this.#neighbours.delete(connId);
  }

  /** Returns whether the admission exchange on this connection is still in progress. */
  isPending(connId: number): boolean {
    return this.#neighbours.get(connId)?.isPending === true;
  }

  /** Returns whether the peer on this connection has shown a valid certificate. */
  isCertified(connId: number): boolean {
    return this.#neighbours.get(connId)?.isCertified === true;
  }

  /** Returns the neighbours that have confirmed the last record which this host signed. */
  confirmations(): PeerName[] {
    return [...this.#neighbours.values()].flatMap(({ name, confirmedRecordId }) =>
      confirmedRecordId !== null && confirmedRecordId === this.#lastSignedId ? [name] : [],
    );
  }

  /**
   * Handles a membership message from a peer.
   * @throws {DecodeError} If the message is invalid. The caller must then close the session.
   */
  handleMessage(connId: number, payload: Uint8Array, nowMs: number): void {
    const peer = this.#neighbours.get(connId);
    if (peer === undefined) return;
    if (peer.isPending && ++peer.messageCount > MAX_ADMISSION_MESSAGES) {
      throw invalid('the peer sent too many messages during the membership check');
    }
    const message = decodeMembershipMessage(payload);
    if (message === null) return;
    if (peer.hello === null && message.kind !== 'hello') {
      throw invalid(`the peer sent a '${message.kind}' message before its certificate`);
    }
    switch (message.kind) {
      case 'hello':
        if (!peer.helloLimiter.tryTake(nowMs))
          throw invalid('the peer changes its CA key too often');
        peer.hello = { ...message, records: selectHelloRecords(message.records) };
        peer.verifiedRecords = null;
        peer.reply = 'nothing';
        peer.hasSentRecords = false;
        break;
      case 'records':
        this.#handleRecords(peer, message.records);
        break;
      case 'accept':
        peer.hasAccepted = true;
        break;
      case 'refuse':
        this.#handleRefusal(peer, message.reason, nowMs);
        return;
      case 'name-free':
        if (!peer.isPending || !peer.isCertified || !peer.isAdmin) return;
        // An unchanged `hello` would only make the peer repeat its message.
        if (this.#deps.members.takeOverName()) this.#sendHello(peer);
        break;
      case 'stored':
        if (!peer.isPending) peer.confirmedRecordId = message.recordId;
        return;
    }
    this.checkNeighbour(connId, nowMs);
  }

  /**
   * Applies membership changes to all sessions, and runs expired timers. Call this after every
   * message or membership change, and at the time that `nextTimeoutMs` returns.
   */
  processPending(nowMs: number): void {
    while (this.#hasChanged) {
      this.#hasChanged = false;
      for (const connId of [...this.#neighbours.keys()]) this.checkNeighbour(connId, nowMs);
    }
    // Send this host's own changes directly to all neighbours, which confirm them.
    for (const records of batchTrustRecords(this.#unsentRecords.splice(0))) {
      for (const peer of this.#neighbours.values()) {
        if (!peer.isPending) this.#send(peer, { kind: 'records', records });
      }
    }
    if (nowMs < this.#nextDeadlineMs) return;
    this.#nextDeadlineMs = Number.POSITIVE_INFINITY;
    for (const peer of [...this.#neighbours.values()]) {
      if (nowMs < peer.deadlineMs) this.#setDeadline(peer, peer.deadlineMs);
      else this.#close(peer, { reason: 'silent', isFromRemotePeer: true }, nowMs);
    }
  }

  nextTimeoutMs(): number {
    return this.#nextDeadlineMs;
  }

  /** Checks a peer against the current state, and sends whatever is due. It is safe to repeat. */
  checkNeighbour(connId: number, nowMs: number): void {
    const peer = this.#neighbours.get(connId);
    if (peer === undefined) return;
    const { members } = this.#deps;
    if (peer.announcedCaKey !== members.caKey) {
      peer.verifiedRecords = null;
      peer.reply = 'nothing';
      this.#sendHello(peer);
    }
    const { hello } = peer;
    if (hello === null) return;
    peer.isCertified = false;
    const refusal =
      hello.caKey === members.caKey
        ? this.#checkCertificate(peer, hello)
        : this.#checkOtherCaKey(peer, hello, nowMs);
    if (refusal !== null) this.#refuseNeighbour(peer, refusal, nowMs);
    else if (peer.isCertified) this.#checkName(peer, hello, nowMs);
    // An admitted peer must not keep its session by never answering.
    else if (!peer.isPending) this.#setCertificateDeadline(peer, nowMs);
  }

  /** Handles a peer that trusts another CA key. Returns null if one end may still catch up. */
  #checkOtherCaKey(
    peer: NeighbourExchangeState,
    hello: MembershipHello,
    nowMs: number,
  ): MembershipRefusalReason | null {
    const { store } = this.#deps.members;
    if (store.denylist.has(peer.keyId)) return 'removed';
    if (store.retiredCaKeys.has(hello.caKey)) {
      if (store.findCertificate(peer.name, peer.publicKey) === null) return 'retired-ca';
      this.#sendCatchUp(peer, true);
    } else {
      if (peer.hasSentRecords) return 'other-ca';
      this.#sendFinalReply(peer, []);
    }
    this.#setCertificateDeadline(peer, nowMs);
    return null;
  }

  /**
   * Handles a peer that trusts the same CA key, and sets `isCertified`. Returns null if the peer is
   * certified, or if it may still send the snapshot that contains its certificate.
   */
  #checkCertificate(
    peer: NeighbourExchangeState,
    hello: MembershipHello,
  ): MembershipRefusalReason | null {
    const { members } = this.#deps;
    const { store } = members;
    peer.verifiedRecords ??= hello.records.filter((record) => store.isAuthentic(record));
    const known = store.findCertificate(peer.name, peer.publicKey);
    const presented = [
      ...(known === null ? [] : [known]),
      ...peer.verifiedRecords.flatMap(({ entries }) =>
        entries.filter((entry) => entry.type === 'certificate'),
      ),
    ].filter(({ name, publicKey }) => name === peer.name && equalBytes(publicKey, peer.publicKey));
    const certificates = presented.filter((certificate): boolean => !store.isVoid(certificate));

    const isVoid = presented.length > 0 && certificates.length === 0;
    if (isVoid || store.denylist.has(peer.keyId)) {
      // An admin certificate shows that the revoked host has the current password. Store it, so
      // that the status can ask for a rotation if the host was removed as a worker.
      const isAdmin = certificates.some((certificate) => certificate.isAdmin);
      if (isAdmin) members.receive(peer.verifiedRecords, 'session');
      const record = store.revocations.get(peer.keyId)?.record;
      if (record === undefined) {
        if (store.voidRecords.length > 0) this.#sendRecords(peer, store.voidRecords);
      } else if (isAdmin || !record.isSnapshot) {
        const rivals = isAdmin ? this.#recordsAboutName(peer) : [];
        this.#sendRecords(peer, [record, ...rivals]);
      }
      return 'removed';
    }
    if (certificates.length === 0) {
      if (peer.hasSentRecords) return 'no-certificate';
      // If the peer's certificate is in the snapshot and has expired, these records prove it.
      this.#sendFinalReply(peer, store.voidRecords);
      return null;
    }
    if (certificates.some(hasUnknownCriticalFlag)) {
      // Store the restriction, so that the peer cannot return with only an older certificate.
      if (known !== null) members.receive(peer.verifiedRecords, 'session');
      return 'unsupported';
    }
    if (members.status === 'unsupported') return 'unsupported';
    peer.isCertified = true;
    peer.isAdmin = certificates.some((certificate) => certificate.isAdmin);
    this.#sendCatchUp(peer, !hello.hasSnapshot);
    return null;
  }

  /** Completes the admission of a certified peer, or confirms that it still holds its name. */
  #checkName(peer: NeighbourExchangeState, hello: MembershipHello, nowMs: number): void {
    const { members, isNameFree, onDecided } = this.#deps;
    const presented = peer.verifiedRecords ?? [];
    const hasLocalName = peer.name === members.name;
    if (!hasLocalName) {
      if (!peer.isAccepted) {
        if (!isNameFree(peer.connId, nowMs)) return;
        if (hello.hasPassword && this.#hasRival(peer, presented)) {
          if (members.isAdmin && !this.#isAdmitting(peer.name)) {
            if (peer.reply !== 'name-free') this.#send(peer, { kind: 'name-free' });
            peer.reply = 'name-free';
            return;
          }
          // The replacement is not approved, so the new certificate must not be stored.
          if (members.store.holderOf(peer.name)?.keyId !== peer.keyId) {
            this.#refuseNeighbour(peer, 'name-held', nowMs);
            return;
          }
        }
      }
      members.receive(presented, 'session');
      const key = members.keyOf(peer.name);
      if (key === null || !equalBytes(key, peer.publicKey)) {
        const isRevoked = members.store.denylist.has(peer.keyId);
        this.#refuseNeighbour(peer, isRevoked ? 'removed' : 'name-held', nowMs);
        return;
      }
      if (!peer.isAccepted) this.#send(peer, { kind: 'accept' });
      peer.isAccepted = true;
      if (!peer.hasAccepted) return;
    }
    peer.deadlineMs = Number.POSITIVE_INFINITY;
    if (!peer.isPending) return;
    peer.isPending = false;
    onDecided(peer.connId, null, nowMs);
  }

  /**
   * Returns whether a host with this name has been accepted, but is not in the topology yet. The
   * duplicate name check cannot see it, although it is running.
   */
  #isAdmitting(name: PeerName): boolean {
    return this.#neighbours
      .values()
      .some((peer) => peer.name === name && peer.isPending && peer.isAccepted);
  }

  /** Returns whether another key would still claim the peer's name once `presented` is stored. */
  #hasRival({ name, keyId }: NeighbourExchangeState, presented: readonly TrustRecord[]): boolean {
    const entries = presented.flatMap((record) => record.entries);
    const revoked = new Set(
      entries.flatMap((entry) => (entry.type === 'revocation' ? entry.keyId : [])),
    );
    const keys = this.#deps.members.store.unrevokedKeysOf(name);
    return keys.some((key) => key.keyId !== keyId && !revoked.has(key.keyId));
  }

  #handleRecords(peer: NeighbourExchangeState, records: readonly TrustRecord[]): void {
    const { members } = this.#deps;
    peer.hasSentRecords = true;
    const { isForged } = members.receive(records, 'session');
    // A peer with another CA key may be honest, and only pass on links that a hostile CA forged. Do
    // not treat that as a protocol error. `checkNeighbour` refuses such a peer instead.
    if (isForged && peer.hello?.caKey === members.caKey) {
      throw invalid('the peer sent a membership record with an invalid signature');
    }
    const recordId = records.at(-1)?.id;
    if (!peer.isPending && recordId !== undefined && members.store.records.has(recordId)) {
      this.#send(peer, { kind: 'stored', recordId });
    }
  }

  /**
   * Closes the session after the peer has refused this host. The reason is only shown to the user.
   * Removed hosts can still complete the handshake, so the reason `removed` is trusted only if it
   * comes from a member.
   */
  #handleRefusal(
    peer: NeighbourExchangeState,
    reason: MembershipRefusalReason,
    nowMs: number,
  ): void {
    const key = this.#deps.members.keyOf(peer.name);
    const isMember = peer.isCertified || (key !== null && equalBytes(key, peer.publicKey));
    const isDoubtful = reason === 'removed' && !isMember;
    this.#close(
      peer,
      { reason: isDoubtful ? 'retired-ca' : reason, isFromRemotePeer: true },
      nowMs,
    );
  }

  #sendHello(peer: NeighbourExchangeState): void {
    const { caKey, isAdmin, name, hostKey, store } = this.#deps.members;
    peer.announcedCaKey = caKey;
    this.#send(peer, {
      kind: 'hello',
      caKey,
      hasSnapshot: store.rotationRecords[0]?.isSnapshot === true,
      hasPassword: isAdmin,
      records: selectHelloRecords(store.findCertificate(name, hostKey.publicKey)?.records ?? []),
    });
  }

  /** Sends a certified peer what it needs in order to check this host and its own name. */
  #sendCatchUp(peer: NeighbourExchangeState, needsSnapshot: boolean): void {
    if (peer.reply !== 'nothing' && peer.reply !== 'empty') return;
    peer.reply = 'records';
    const { rotationRecords } = this.#deps.members.store;
    this.#sendRecords(peer, [
      ...(needsSnapshot ? rotationRecords : []),
      ...this.#recordsAboutName(peer),
    ]);
  }

  /** Returns the certificates for the peer's name that the peer did not present itself. */
  #recordsAboutName({ name, hello }: NeighbourExchangeState): TrustRecord[] {
    const { members } = this.#deps;
    // A peer with this host's name must not store this host's certificate before the name check.
    if (name === members.name) return [];
    return members.store
      .unrevokedKeysOf(name)
      .flatMap(({ records }) => records.slice(-1))
      .filter(({ id }) => !hello?.records.some((record) => record.id === id));
  }

  /** Tells the peer that no catch-up records will follow, so that it does not wait for them. */
  #sendFinalReply(peer: NeighbourExchangeState, records: readonly TrustRecord[]): void {
    if (peer.reply !== 'nothing') return;
    peer.reply = 'empty';
    this.#sendRecords(peer, records);
  }

  /** Sends as many of the records as fit in one message. */
  #sendRecords(peer: NeighbourExchangeState, all: readonly TrustRecord[]): void {
    const [records = []] = batchTrustRecords(all);
    this.#send(peer, { kind: 'records', records });
  }

  #refuseNeighbour(
    peer: NeighbourExchangeState,
    reason: MembershipRefusalReason,
    nowMs: number,
  ): void {
    this.#send(peer, { kind: 'refuse', reason });
    this.#close(peer, { reason, isFromRemotePeer: false }, nowMs);
  }

  #close({ connId }: NeighbourExchangeState, rejection: MembershipRejection, nowMs: number): void {
    this.#neighbours.delete(connId);
    this.#deps.onDecided(connId, rejection, nowMs);
  }

  /** Gives the peer a limited time to show a certificate under the current CA key. */
  #setCertificateDeadline(peer: NeighbourExchangeState, nowMs: number): void {
    this.#setDeadline(peer, Math.min(peer.deadlineMs, nowMs + FOLLOW_TIMEOUT_MS));
  }

  #setDeadline(peer: NeighbourExchangeState, atMs: number): void {
    peer.deadlineMs = atMs;
    this.#nextDeadlineMs = Math.min(this.#nextDeadlineMs, atMs);
  }

  #send({ connId }: NeighbourExchangeState, message: MembershipMessage): void {
    this.#deps.send(connId, encodeMembershipMessage(message));
  }
}

const selectHelloRecords = (records: readonly TrustRecord[]): TrustRecord[] =>
  records.filter(({ bytes }) => bytes.length <= MAX_HELLO_RECORD_BYTES).slice(-MAX_HELLO_RECORDS);

const invalid = (text: string): DecodeError => new DecodeError('members-message', text);
