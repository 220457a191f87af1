/**
 * A peer that completes the handshake with a simulated router, and then sends whatever the test
 * tells it to. It needs only the pre-shared key and a host key.
 */
import type { HostKey } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { CONTROL_TAG } from '../../../mesh/gossip/control-message.ts';
import { createHandshakeCredentials } from '../../../mesh/members/handshake-credentials.ts';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
  type MembershipMessage,
} from '../../../mesh/members/membership-messages.ts';
import type { TrustRecord } from '../../../mesh/members/trust-record.ts';
import { ConnectionRig, type ConnectionRigOptions } from './connection-rig.ts';
import type { SimHost, SimWorld } from './sim-world.ts';

export const RAW_PEER_IP = '10.0.66.6';
export const RAW_PEER_ADDRESS = `${RAW_PEER_IP}:6783`;

export interface RawPeerOptions extends ConnectionRigOptions {
  readonly name: PeerName;
  readonly uid?: bigint;
  readonly hostKey: HostKey;
  readonly psk: Uint8Array;
}

/** The IDs start far above those that the simulated network assigns. */
let lastConnId = 1_000_000;

export class RawPeer {
  readonly rig: ConnectionRig;
  /** Whether the router has closed the connection. */
  isClosed = false;
  readonly #connId = ++lastConnId;
  readonly #target: SimHost;
  /** The bytes that the router has written and that this peer has not read yet. */
  readonly #unread: Uint8Array[] = [];

  /** Runs the handshake. With `outbound: false`, the router has dialled this peer. */
  constructor(world: SimWorld, target: SimHost, options: RawPeerOptions) {
    const { name, uid = 666n, hostKey, psk, password = null, outbound = true, ...rest } = options;
    this.#target = target;
    this.rig = new ConnectionRig({
      identity: { name, nickname: 'raw', uid, shortId: 666 },
      credentials: createHandshakeCredentials(hostKey, { psk, text: password }),
      maxVersion: 3,
      ciphers: ['aes-256-gcm', 'nacl'],
      random: world.random,
      outbound,
      ...rest,
    });
    const close = (): void => {
      this.isClosed = true;
    };
    const write = (bytes: Uint8Array): boolean => this.#unread.push(bytes) > 0;
    target.sockets.set(this.#connId, { write, close, breakOff: close });
    const socket = { connId: this.#connId, localAddr: `${target.ip}:6783` };
    target.input((nowMs) => {
      const { mesh } = target;
      if (outbound) mesh.handleAccepted({ ...socket, remoteAddr: `${RAW_PEER_IP}:40000` }, nowMs);
      else mesh.handleDialed({ ...socket, remoteAddr: RAW_PEER_ADDRESS }, true, nowMs);
    });
    this.rig.start();
    this.#exchangeBytes();
  }

  /** The membership messages that the router has sent so far. */
  get received(): MembershipMessage[] {
    this.#exchangeBytes();
    return this.rig.messages.flatMap(({ tag, payload }) =>
      tag === CONTROL_TAG.members ? (decodeMembershipMessage(payload) ?? []) : [],
    );
  }

  get receivedRecords(): TrustRecord[] {
    return this.received.flatMap((message) => ('records' in message ? message.records : []));
  }

  sendTagged(tag: number, payload: Uint8Array): void {
    this.rig.connection.send(tag, payload);
    this.#exchangeBytes();
  }

  send(...messages: readonly MembershipMessage[]): void {
    for (const message of messages) {
      this.sendTagged(CONTROL_TAG.members, encodeMembershipMessage(message));
    }
  }

  close(): void {
    const target = this.#target;
    target.input((nowMs) => target.mesh.handleSocketClosed(this.#connId, null, nowMs));
    target.sockets.delete(this.#connId);
  }

  #exchangeBytes(): void {
    const target = this.#target;
    while (this.rig.collect().writes.length + this.#unread.length > 0) {
      for (const bytes of this.rig.writes.splice(0)) {
        target.input((nowMs) => target.mesh.handleBytes(this.#connId, bytes, nowMs));
      }
      for (const bytes of this.#unread.splice(0)) this.rig.feed(bytes);
    }
  }
}
