/**
 * An attacker who has copied a host's disk and runs custom software on that host. It uses the
 * router's handshake and message encoders, but none of its membership logic, so it can send any
 * message at any time. Its sockets are in the test process.
 */
import { readFileSync } from 'node:fs';
import type { Socket } from 'node:net';
import { join } from 'node:path';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import { readHostKey } from '../../../lib/api/join/io/host-key-file.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { HOST_KEY_SEED_BYTES, HostKey, SigningKey } from '../../../lib/core/crypto/host-key.ts';
import { CA_SEED_BYTES } from '../../../lib/core/crypto/network-password.ts';
import { type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { CONTROL_TAG, encodeGossip } from '../../../mesh/gossip/control-message.ts';
import { createHandshakeCredentials } from '../../../mesh/members/handshake-credentials.ts';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
  type MembershipHello,
  type MembershipMessage,
} from '../../../mesh/members/membership-messages.ts';
import type { StoredMembershipState } from '../../../mesh/members/membership-types.ts';
import {
  decodeTrustRecord,
  encodeTrustRecordList,
  type HostCertificate,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from '../../../mesh/members/trust-record.ts';
import { Connection, type ConnectionOptions } from '../../../mesh/peer/connection.ts';
import { NamespaceSockets } from '../traffic/station.ts';
import { waitFor } from '../wait.ts';
import type { Host } from './host.ts';

const PORT = 6783;
const REPLY_DEADLINE_MS = 10_000;

/** The identity that the attacker presents in a handshake. */
export interface ForgedIdentity {
  readonly name: PeerName;
  readonly nickname: string;
  readonly uid: bigint;
  readonly hostKey: HostKey;
}

/** Returns an identity with a new host key. */
export const inventIdentity = (name: string, nickname: string): ForgedIdentity => ({
  name: parsePeerName(name),
  nickname,
  uid: systemRandom.uint64(),
  hostKey: new HostKey(systemRandom.bytes(HOST_KEY_SEED_BYTES)),
});

export const inventCaKey = (): SigningKey => new SigningKey(systemRandom.bytes(CA_SEED_BYTES));

/** Returns a copy of a record that claims to be signed with another CA key, given in hex. */
export function relabelRecord({ bytes }: TrustRecord, caKey: string): TrustRecord {
  const copy = bytes.slice();
  copy.set(Uint8Array.fromHex(caKey));
  return decodeTrustRecord(copy);
}

export class Attacker {
  /** The identity of the stolen host. */
  readonly identity: ForgedIdentity;
  /** The membership state that was on the disk. */
  readonly state: StoredMembershipState;
  /** The trust records that were on the disk. */
  readonly records: readonly TrustRecord[];
  /** The CA key on an admin's disk. A worker's disk has none, so the attacker invents one. */
  readonly signingKey: SigningKey;
  readonly #sockets: NamespaceSockets;

  /** Reads the disk of a host whose router has stopped. */
  constructor(host: Host) {
    const dbPrefix = join(host.folder, 'db');
    const hostKey = new HostKey(readHostKey(dbPrefix) as Uint8Array);
    this.identity = { ...inventIdentity(host.name, host.nickname), hostKey };
    const file = readFileSync(`${dbPrefix}${StateFileName.members}`, 'utf8');
    this.state = (JSON.parse(file) as { state: StoredMembershipState }).state;
    this.records = this.state.records.map((hex) => decodeTrustRecord(Uint8Array.fromHex(hex)));
    const { password } = this.state;
    this.signingKey = password
      ? new SigningKey(Uint8Array.fromHex(password.caSeed))
      : inventCaKey();
    this.#sockets = new NamespaceSockets(host.lab, host.netns, [], 'eth0');
  }

  /** Returns the records on the disk that certify a peer name. */
  certificatesOf(name: PeerName): TrustRecord[] {
    return this.records.filter(({ entries }) =>
      entries.some((entry) => entry.type === 'certificate' && entry.name === name),
    );
  }

  sign(entries: readonly TrustEntry[]): TrustRecord {
    const author = this.identity.name;
    return signTrustRecord(this.signingKey, { isSnapshot: false, author, entries });
  }

  /** Returns an unsigned certificate that names the stolen host as its issuer. */
  certificate({ name, hostKey }: ForgedIdentity, isAdmin = false): HostCertificate {
    const author = this.identity.name;
    const { publicKey } = hostKey;
    return { type: 'certificate', name, publicKey, isAdmin, tokenId: null, author };
  }

  /** Completes the handshake, which needs only the pre-shared key, and reads the router's hello. */
  async connect(target: Host, identity = this.identity): Promise<ForgedSession> {
    const session = this.#open(target, identity, {
      credentials: createHandshakeCredentials(identity.hostKey, {
        psk: Uint8Array.fromHex(this.state.psk),
        text: null,
      }),
      minVersion: 3,
      maxVersion: 3,
    });
    await waitFor(`hello from ${target.label}`, REPLY_DEADLINE_MS, () => session.hello);
    return session;
  }

  /** Connects and presents certificates. By default, it presents those of the stolen host. */
  async present(
    target: Host,
    identity = this.identity,
    records = this.certificatesOf(identity.name),
  ): Promise<ForgedSession> {
    const session = await this.connect(target, identity);
    session.present(records[0]?.caKey ?? this.state.caKey, records);
    return session;
  }

  /** Starts a Weave Net 2 handshake, which is unencrypted if `password` is null. */
  connectAsLegacyPeer(
    target: Host,
    identity: ForgedIdentity,
    password: string | null,
  ): ForgedSession {
    const secrets = { psk: Uint8Array.fromHex(this.state.psk), text: encodeUtf8(password ?? '') };
    return this.#open(target, identity, {
      credentials: password === null ? null : createHandshakeCredentials(identity.hostKey, secrets),
      minVersion: 2,
      maxVersion: 2,
    });
  }

  #open(
    target: Host,
    { name, nickname, uid }: ForgedIdentity,
    options: Pick<ConnectionOptions, 'credentials' | 'minVersion' | 'maxVersion'>,
  ): ForgedSession {
    const connection = new Connection(
      {
        ...options,
        connId: 1,
        remoteAddr: target.at(PORT),
        localAddr: '',
        outbound: true,
        identity: { name, nickname, uid, shortId: null },
        trustsRemote: false,
        transportNames: ['sleeve'],
        ciphers: ['aes-256-gcm', 'nacl'],
        extraFeatures: {},
      },
      { random: systemRandom },
    );
    return new ForgedSession(name, connection, this.#sockets.connect(target.address, PORT));
  }
}

/** A TCP session on which the attacker can send anything once the handshake is complete. */
export class ForgedSession {
  /** The decrypted payloads of all messages from the router. */
  readonly payloads: Buffer[] = [];
  /** The membership messages from the router. */
  readonly messages: MembershipMessage[] = [];
  readonly #name: PeerName;
  readonly #connection: Connection;
  readonly #socket: Socket;
  #hasReceivedGossip = false;

  constructor(name: PeerName, connection: Connection, socket: Socket) {
    this.#name = name;
    this.#connection = connection;
    this.#socket = socket;
    socket.on('data', (chunk: Uint8Array) => {
      connection.handleBytes(chunk, performance.now());
      this.#performActions();
    });
    connection.start(performance.now());
    this.#performActions();
  }

  /** The router's latest hello, which reveals its CA key and certificate. */
  get hello(): MembershipHello | undefined {
    return this.messages.findLast((message) => message.kind === 'hello');
  }

  /** The CA key that the router has announced, in hex. */
  get caKey(): string {
    return this.hello?.caKey ?? '';
  }

  /** Sends the attacker's whole side of the admission exchange without waiting for replies. */
  present(caKey: string, records: readonly TrustRecord[]): void {
    this.announce(caKey, records);
    this.send({ kind: 'records', records: [] });
    this.send({ kind: 'accept' });
  }

  announce(caKey: string, records: readonly TrustRecord[]): void {
    this.send({ kind: 'hello', caKey, hasSnapshot: false, hasPassword: false, records });
  }

  send(message: MembershipMessage): void {
    this.sendRaw(CONTROL_TAG.members, encodeMembershipMessage(message));
  }

  sendRaw(tag: number, payload: Uint8Array): void {
    this.#connection.send(tag, payload);
    this.#performActions();
  }

  gossip(channel: string, payload: Uint8Array): void {
    this.sendRaw(CONTROL_TAG.gossip, encodeGossip({ channel, source: this.#name, payload }));
  }

  /** Gossips each record in its own message, so that a forged record cannot hide the next one. */
  publish(...records: readonly TrustRecord[]): void {
    for (const record of records) this.gossip('members', encodeTrustRecordList([record]));
  }

  /**
   * Waits until the router has processed all earlier messages of an admitted session. It sends
   * one of the router's records back, because the router confirms every record that it has.
   */
  async sync(): Promise<void> {
    const seen = this.messages.length;
    const records = this.messages
      .flatMap((message) => ('records' in message ? message.records : []))
      .slice(-1);
    this.send({ kind: 'records', records });
    const recordId = records[0]?.id;
    await waitFor('confirmation', REPLY_DEADLINE_MS, () =>
      this.messages
        .slice(seen)
        .some((message) => message.kind === 'stored' && message.recordId === recordId),
    );
  }

  /** Waits for the router's decision. Returns `admitted`, its reason for refusing, or `closed`. */
  outcome(): Promise<string> {
    return waitFor('admission decision', REPLY_DEADLINE_MS, () =>
      this.#hasReceivedGossip ? 'admitted' : this.#closeReason(),
    );
  }

  /** Waits until the router closes the session. Returns its reason for refusing, or `closed`. */
  ended(): Promise<string> {
    return waitFor('the session to close', REPLY_DEADLINE_MS, () => this.#closeReason());
  }

  /** Returns whether the router has sent these bytes, either raw or in hex. */
  hasReceived(bytes: Uint8Array): boolean {
    const all = Buffer.concat(this.payloads);
    return all.includes(Buffer.from(bytes)) || all.includes(bytes.toHex());
  }

  async close(): Promise<void> {
    this.#socket.end();
    await this.ended();
  }

  #closeReason(): string | null {
    if (!this.#socket.destroyed) return null;
    return this.messages.find((message) => message.kind === 'refuse')?.reason ?? 'closed';
  }

  #performActions(): void {
    for (;;) {
      const action = this.#connection.pollAction();
      if (action === null) return;
      if (action.type === 'write') this.#socket.write(action.bytes);
      else if (action.type === 'closed') this.#socket.destroy();
      // An honest router would check the peer's certificate before it allows other messages.
      else if (action.type === 'introduced') this.#connection.admit(performance.now());
      else if (action.type === 'message') this.#handleMessage(action.tag, action.payload);
    }
  }

  #handleMessage(tag: number, payload: Uint8Array): void {
    this.payloads.push(Buffer.from(payload));
    this.#hasReceivedGossip ||= tag === CONTROL_TAG.gossip;
    const message = tag === CONTROL_TAG.members ? decodeMembershipMessage(payload) : null;
    if (message !== null) this.messages.push(message);
  }
}
