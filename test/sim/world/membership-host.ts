/**
 * One host in the membership checker. It runs the real trust store and the real membership exchange
 * on encoded messages, and takes the place of the router that would restart it.
 */
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { HostKey } from '../../../lib/core/crypto/host-key.ts';
import { parseNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { MembershipExchange } from '../../../mesh/members/membership-exchange.ts';
import type {
  AuthenticatedHost,
  MembershipDeps,
  MembershipOptions,
} from '../../../mesh/members/membership-types.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import type { SerialRange } from '../../../mesh/members/serial-ranges.ts';
import { computeHostKeyId } from '../../../mesh/members/trust-record.ts';
import type { MembershipCode } from './membership-code.ts';

/** A join token. Its epoch identifies the issuer. */
export interface ModelToken {
  readonly id: string;
  readonly epoch: string;
}

/** What a host has been through, tracked independently of the code under test. */
export interface HostObservations {
  caKey: string | null;
  /** The IDs of the records that have been checked under `caKey`. */
  readonly records: Set<string>;
  /** The host keys that the host has seen revoked since root last chose its CA key. */
  readonly revokedKeys: Set<string>;
  /** The serials that the host has seen expire since then. */
  readonly voidRanges: SerialRange[];
  /** The CA keys that the host has left by following a rotation. */
  readonly formerCaKeys: Set<string>;
  /** The token epochs that ended because the host changed its CA key. */
  readonly voidEpochs: Set<string>;
  readonly revokedTokens: ModelToken[];
  tokenEpoch: string | null;
  /** Every password that has been on the host's disk, oldest first. */
  readonly passwords: Set<string>;
}

type Credentials = Partial<Pick<MembershipOptions, 'state' | 'grant'>> & {
  readonly password?: string;
};

const CONN_ID = 1;

export class CheckedHost {
  members!: NetworkMembership;
  side = 0;
  isOn = true;
  /** A reusable join token on this host's disk. */
  token: ModelToken | null = null;
  seen: HostObservations = {
    caKey: null,
    records: new Set(),
    revokedKeys: new Set(),
    voidRanges: [],
    formerCaKeys: new Set(),
    voidEpochs: new Set(),
    revokedTokens: [],
    tokenEpoch: null,
    passwords: new Set(),
  };
  /** The messages that this host has sent in its current session and that are still in transit. */
  outbox: Uint8Array[] = [];
  session: 'pending' | 'admitted' | 'closed' = 'closed';
  readonly #code: MembershipCode;
  readonly #deps: MembershipDeps;
  #exchange!: MembershipExchange;

  constructor(code: MembershipCode, deps: MembershipDeps) {
    this.#code = code;
    this.#deps = deps;
  }

  get name(): PeerName {
    return this.members.name;
  }

  get publicKey(): Uint8Array {
    return this.members.hostKey.publicKey;
  }

  get keyId(): string {
    return computeHostKeyId(this.publicKey);
  }

  get caKey(): string {
    return this.members.caKey;
  }

  acceptsToken({ id, epoch }: ModelToken): boolean {
    return epoch === this.members.tokenEpoch && !this.members.store.revokedTokens.has(id);
  }

  get isAdmin(): boolean {
    return this.members.isAdmin;
  }

  /** Starts or restarts the router. */
  start(name: PeerName, hostKey: HostKey, { password, ...rest }: Credentials): this {
    const parsed = password === undefined ? null : parseNetworkPassword(encodeUtf8(password));
    const options = { name, hostKey, password: parsed, ...rest };
    this.members = new this.#code.NetworkMembership(options, this.#deps);
    this.#exchange = new this.#code.MembershipExchange({
      members: this.members,
      send: (_, payload) => void this.outbox.push(payload),
      isNameFree: () => true,
      onDecided: (_, rejection) => {
        this.session = rejection === null ? 'admitted' : 'closed';
      },
    });
    return this;
  }

  /** Returns a host that starts from a copy of this host's disk, by default with its identity. */
  copy(name = this.name, hostKey = this.members.hostKey): CheckedHost {
    const { side, isOn, token } = this;
    const copy = new CheckedHost(this.#code, this.#deps);
    Object.assign(copy, { side, isOn, token, seen: structuredClone(this.seen) });
    return copy.start(name, hostKey, { state: this.members.state() });
  }

  accepts({ name, publicKey }: AuthenticatedHost): boolean {
    const key = this.members.keyOf(name);
    return key !== null && Buffer.compare(key, publicKey) === 0;
  }

  /** Returns whether this host has seen the certificate expire that now holds a name. */
  hasSeenExpire(name: PeerName): boolean {
    const serial = this.members.store.holderOf(name)?.ephemeral?.serial;
    return this.seen.voidRanges.some(
      ({ series, first, last }) =>
        series === serial?.series && first <= serial.number && serial.number <= last,
    );
  }

  openSession(peer: AuthenticatedHost): void {
    this.#exchange.processPending(0);
    this.outbox = [];
    this.session = 'pending';
    this.#exchange.startExchange(CONN_ID, peer, 0);
  }

  handleMessage(payload: Uint8Array): void {
    this.#exchange.handleMessage(CONN_ID, payload, 0);
    this.#exchange.processPending(0);
  }

  closeSession(): void {
    this.#exchange.forget(CONN_ID);
    this.session = 'closed';
  }
}
