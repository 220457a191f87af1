/** Test harness that runs a `Connection` without sockets and records its actions. */
import { concatBytes } from '../../../lib/core/bytes.ts';
import { parsePeerName } from '../../../lib/core/peer-name.ts';
import type { Random } from '../../../lib/core/random.ts';
import {
  type CloseReason,
  Connection,
  type ConnectionOptions,
  type PeerHandshakeInfo,
} from '../../../mesh/peer/connection.ts';
import type { RekeyAction } from '../../../mesh/peer/session-rekeyer.ts';
import type { PeerIdentity } from '../../../mesh/topology/peer-entry.ts';
import { ScriptedRandom } from '../../support/fakes/scripted-random.ts';
import { membersOf } from '../../support/members.ts';

const ALPHA: PeerIdentity = {
  name: parsePeerName('82:00:00:00:00:01'),
  nickname: 'alpha',
  uid: 11n,
  shortId: 291,
};

export interface ConnectionRigOptions extends Partial<ConnectionOptions> {
  readonly connectionId?: bigint;
  readonly privateKey?: string;
  /** Network password, used to build the handshake credentials. Defaults to no password. */
  readonly password?: Uint8Array | null;
  /** Random source to use instead of `connectionId` and `privateKey`. */
  readonly random?: Random;
  /** Whether to admit the peer as soon as the handshake completes. Defaults to true. */
  readonly autoAdmit?: boolean;
}

export interface ReceivedMessage {
  readonly tag: number;
  readonly payload: Uint8Array;
}

/** One end of a connection. `collect` drains the state machine's actions into the public fields. */
export class ConnectionRig {
  readonly connection: Connection;
  readonly writes: Uint8Array[] = [];
  readonly messages: ReceivedMessage[] = [];
  /** The rekey actions emitted for overlays. */
  readonly keys: RekeyAction[] = [];
  introduction: PeerHandshakeInfo | null = null;
  reason: CloseReason | null = null;
  nowMs = 0;
  readonly #autoAdmit: boolean;

  constructor(options: ConnectionRigOptions = {}) {
    const { connectionId = 1n, privateKey = '11'.repeat(32), autoAdmit = true } = options;
    const { password = null, random, ...rest } = options;
    const identity = options.identity ?? ALPHA;
    this.#autoAdmit = autoAdmit;
    this.connection = new Connection(
      {
        connId: 1,
        outbound: true,
        remoteAddr: '192.0.2.2:6783',
        localAddr: '192.0.2.1:40000',
        identity,
        credentials: membersOf(identity.name, password),
        minVersion: 2,
        maxVersion: 2,
        trustsRemote: false,
        transportNames: ['sleeve'],
        ciphers: ['nacl'],
        extraFeatures: {},
        ...rest,
      },
      { random: random ?? new ScriptedRandom(connectionId, Uint8Array.fromHex(privateKey)) },
    );
  }

  get written(): Uint8Array {
    return concatBytes(...this.writes);
  }

  start(): this {
    this.connection.start(this.nowMs);
    return this.collect();
  }

  feed(bytes: Uint8Array): this {
    this.connection.handleBytes(bytes, this.nowMs);
    this.collect();
    if (this.#autoAdmit && this.connection.isAwaitingAdmission) {
      this.connection.admit(this.nowMs);
      this.collect();
    }
    return this;
  }

  /** Advances the clock to the given time, firing every timeout on the way. */
  advanceTo(timeMs: number): this {
    for (;;) {
      const atMs = this.connection.nextTimeoutMs();
      if (atMs > timeMs) break;
      this.nowMs = Math.max(this.nowMs, atMs);
      this.connection.handleTimeout(this.nowMs);
      this.collect();
    }
    this.nowMs = timeMs;
    return this;
  }

  collect(): this {
    for (;;) {
      const action = this.connection.pollAction();
      if (action === null) return this;
      if (action.type === 'write') this.writes.push(action.bytes);
      else if (action.type === 'message') this.messages.push(action);
      else if (action.type === 'introduced') this.introduction = action.introduction;
      else if (action.type === 'closed') this.reason = action.reason;
      else this.keys.push(action);
    }
  }
}

/** Delivers writes between two ends until neither has anything left to send. */
export function exchange(a: ConnectionRig, b: ConnectionRig): void {
  for (;;) {
    const fromA = a.writes.splice(0);
    const fromB = b.writes.splice(0);
    if (fromA.length + fromB.length === 0) return;
    for (const bytes of fromA) b.feed(bytes);
    for (const bytes of fromB) a.feed(bytes);
  }
}
