/**
 * Provides the membership operations that a Kubernetes node uses to keep its network password in
 * sync with the password Secret.
 */
import { encodeUtf8, equalBytes } from '../../../lib/core/bytes.js';
import { parseNetworkPassword } from '../../../lib/core/crypto/network-password.js';
import { parsePeerName } from '../../../lib/core/peer-name.js';
import type { NetworkMembership } from '../../../mesh/members/network-membership.js';
import type { ConnectionStatus } from '../../../mesh/mesh-status-types.js';

/** Connection error codes that suggest that this host or its peer missed a password rotation. */
const OTHER_CA_KEY_CODES: ReadonlySet<string> = new Set([
  'other-ca',
  'new-password',
  'missed-password',
  'removed',
]);

/** Peer names are formatted as MAC addresses. Passwords must never be logged. */
export interface RouterMembershipOperations {
  /** The public CA key that the router trusts, in hex. */
  readonly caKey: string;
  /** Whether the router has the current password. */
  readonly isAdmin: boolean;
  /** Whether the router has the snapshot of the rotation that created its CA key. */
  readonly hasSnapshot: boolean;
  /** Returns the number of members that have an admin certificate. */
  adminCount(): number;
  isMember(peer: string): boolean;
  connectionSummary(): {
    /** Whether the router has an established connection to any peer. */
    readonly isConnected: boolean;
    /** Whether a connection has failed in a way that suggests a missed rotation at either end. */
    readonly hasMetOtherCaKey: boolean;
  };
  /** Returns the current password, or null on a worker. */
  password(): string | null;
  /** Returns a new password with the network's pre-shared key. Nothing changes yet. */
  generatePassword(): string;
  /** Returns whether a password has the network's pre-shared key. */
  hasSamePsk(password: string): boolean;
  classifyPassword(password: string): 'current' | 'retired' | 'unknown';
  /**
   * Makes the router an admin. An unknown password also replaces the CA key, discards all records
   * and closes all sessions. Returns false if the password is retired.
   */
  setPassword(password: string): boolean;
  /** Publishes a snapshot for a new password. On a worker, the snapshot has no link. */
  rotateTo(password: string, removedPeers: readonly string[]): void;
}

export interface NodeMembershipDeps extends Pick<RouterMembershipOperations, 'rotateTo'> {
  readonly members: NetworkMembership;
  readonly connections: () => readonly Pick<ConnectionStatus, 'state' | 'lastError'>[];
}

export function createNodeMembership(deps: NodeMembershipDeps): RouterMembershipOperations {
  const { members, connections, rotateTo } = deps;
  const parse = (password: string) => parseNetworkPassword(encodeUtf8(password));
  return {
    get caKey() {
      return members.caKey;
    },
    get isAdmin() {
      return members.isAdmin;
    },
    get hasSnapshot() {
      return members.rotatedBy !== null;
    },
    adminCount: () => members.list().filter(({ isAdmin }) => isAdmin).length,
    isMember: (peer) => members.store.holderOf(parsePeerName(peer)) !== null,
    connectionSummary: () => {
      const all = connections();
      const down = all.filter(({ state }) => state !== 'established');
      return {
        isConnected: down.length < all.length,
        hasMetOtherCaKey: down.some(({ lastError }) =>
          OTHER_CA_KEY_CODES.has(lastError?.code ?? ''),
        ),
      };
    },
    password: () => members.password(),
    generatePassword: () => members.generatePassword(),
    hasSamePsk: (password) => equalBytes(parse(password).psk, members.psk),
    classifyPassword: (password) => members.classifyPassword(parse(password)),
    setPassword: (password) => members.setPassword(parse(password)),
    rotateTo,
  };
}
