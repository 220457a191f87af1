/**
 * Keeps the network's membership in step with the cluster during one run of the router. It lists
 * this node in the `weave-net` ConfigMap, removes deleted nodes, and follows the password Secret.
 */

import { waitAtMost } from '../../../lib/core/io/wait-at-most.js';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.js';
import type { RunningComponents } from './node-components.js';
import { createNodeMembership, type RouterMembershipOperations } from './node-membership.js';
import { PasswordSecretSync, rotationError } from './password-secret-sync.js';
import type { NodeRouterServices } from './router-services.js';
import { cachePassword, hasCachedPassword } from './wait-for-password.js';
import { watchCheck } from './watch-check.js';

const MEMBERS_INTERVAL_MS = 10_000;
const PASSWORD_INTERVAL_MS = 1_000;
/** How long a status report waits for the Secret to be read. */
const REPORT_WAIT_MS = 500;

type MembershipComponents = Pick<
  RunningComponents,
  'api' | 'kubernetes' | 'membership' | 'processEnv' | 'env'
>;

export class MembershipFeature {
  readonly #components: MembershipComponents;
  readonly #router: NodeRouterServices;
  readonly #members: RouterMembershipOperations | null;
  /** The router's link to the password Secret, or null if there is no password or no Secret. */
  readonly #passwordSync: PasswordSecretSync | null;

  constructor(components: MembershipComponents, router: NodeRouterServices) {
    this.#components = components;
    this.#router = router;
    const { api, kubernetes, membership, processEnv, env } = components;
    const members = router.members && createNodeMembership(router.members);
    this.#members = members;
    const secret = kubernetes.passwordSecret;
    this.#passwordSync =
      members &&
      secret &&
      new PasswordSecretSync({
        members,
        secret,
        reliesOnSecret: !processEnv['WEAVE_PASSWORD'] || hasCachedPassword(),
        readSecret: () => api.readPassword(secret),
        writeSecret: (password, rotation) => api.writePassword(secret, password, rotation),
        cachePassword,
        nodeCount: () => membership.nodeCount(),
        env,
      });
  }

  start(name: PeerName): void {
    const { membership, env } = this.#components;
    const { health, scheduler } = env;
    const members = this.#members;
    membership.join(formatPeerName(name), this.#router.peers, members);
    scheduler.every(MEMBERS_INTERVAL_MS, 'check own Node', () => membership.checkOwnNode());
    health.watch(() => membership.findReplacementProblem());
    if (members === null) return;
    health.watch(() => this.#permittedPasswordSync?.problem ?? null);
    const removeDeletedNodes = watchCheck(health, 'remove deleted nodes', () =>
      membership.removeDeletedNodes(members, (deleted) =>
        this.#requirePasswordSync().rotate(deleted),
      ),
    );
    scheduler.every(MEMBERS_INTERVAL_MS, 'remove deleted nodes', removeDeletedNodes);
    scheduler.every(PASSWORD_INTERVAL_MS, 'password Secret sync', async () => {
      await this.#permittedPasswordSync?.poll();
    });
  }

  /** Brings the problems with the Secret up to date for a status report. */
  async refreshProblems(): Promise<void> {
    const sync = this.#permittedPasswordSync;
    if (sync !== null) await waitAtMost(sync.refresh(), REPORT_WAIT_MS);
  }

  /**
   * The link to the Secret, or null while this machine has no Node. A deleted or replaced machine
   * may still be able to read the Secret, and would then rejoin after its removal.
   */
  get #permittedPasswordSync(): PasswordSecretSync | null {
    return this.#components.membership.ownNode() === undefined ? null : this.#passwordSync;
  }

  stop(): void {
    this.#components.membership.leave();
  }

  /**
   * Stores the password of a rotation that a user has requested on this node. The caller must
   * publish the snapshot only if this succeeds.
   * @returns A description of the Secret, for the user.
   * @throws {RequestError} With code `password-secret`.
   */
  async storeNewPassword(password: string, removedPeers: readonly string[]): Promise<string> {
    const sync = this.#requirePasswordSync();
    await sync.storeNewPassword(password, removedPeers, true);
    return `the Secret ${sync.secretName}`;
  }

  #requirePasswordSync(): PasswordSecretSync {
    const sync = this.#permittedPasswordSync;
    if (sync !== null) return sync;
    throw rotationError(
      this.#passwordSync !== null
        ? 'this machine has no Node in the cluster'
        : 'the other nodes could not learn it; set PASSWORD_SECRET to the Secret that holds it',
    );
  }
}
