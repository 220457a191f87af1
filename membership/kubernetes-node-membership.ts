/**
 * Provides the membership operations that a Kubernetes node uses to keep its network password in
 * sync with the password Secret.
 */
import { encodeUtf8, equalBytes } from '../core/bytes.js';
import { parseNetworkPassword } from '../core/crypto/network-password.js';
import { parsePeerName } from '../core/peer-name.js';
import type { RouterMembershipOperations } from '../kubernetes/index.js';
import type { NetworkMembership } from '../mesh/members/network-membership.js';
import type { ConnectionStatus } from '../mesh/mesh-status-types.js';

/** Connection error codes that suggest that this host or its peer missed a password rotation. */
const OTHER_CA_KEY_CODES: ReadonlySet<string> = new Set([
  'other-ca',
  'new-password',
  'missed-password',
  'removed',
]);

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
