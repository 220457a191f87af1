/**
 * Keeps the network's membership in step with the cluster during one run of the router. It lists
 * this node in the `weave-net` ConfigMap, removes deleted nodes, and follows the password Secret.
 */

import type { Scheduler } from '../../core/io/scheduler.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { NodeComponents } from './node-components.js';
import { PasswordSecretSync, rotationError } from './password-secret-sync.js';
import type { NodeRouterServices } from './router-services.js';
import { cachePassword } from './wait-for-password.js';

const MEMBERS_INTERVAL_MS = 10_000;
const PASSWORD_INTERVAL_MS = 1_000;

type MembershipComponents = Pick<NodeComponents, 'api' | 'kubernetes' | 'membership' | 'env'>;

export class MembershipFeature {
  readonly #components: MembershipComponents;
  readonly #router: NodeRouterServices;
  /** The router's link to the password Secret, or null if there is no password or no Secret. */
  readonly #passwordSync: PasswordSecretSync | null;

  constructor(components: MembershipComponents, router: NodeRouterServices) {
    this.#components = components;
    this.#router = router;
    const { api, kubernetes, membership, env } = components;
    const { members } = router;
    const secret = kubernetes.passwordSecret;
    this.#passwordSync =
      members &&
      secret &&
      new PasswordSecretSync({
        members,
        secretName: `${secret.namespace}/${secret.name}`,
        readSecret: () => api.readPassword(secret),
        writeSecret: (password, rotation) => api.writePassword(secret, password, rotation),
        cachePassword,
        nodeCount: () => membership.nodeCount(),
        env,
      });
  }

  start(name: PeerName, scheduler: Scheduler): void {
    const { membership } = this.#components;
    const { peers, members } = this.#router;
    membership.join(formatPeerName(name), peers, members);
    if (members === null) return;
    scheduler.every(MEMBERS_INTERVAL_MS, 'remove deleted nodes', () =>
      membership.removeDeletedNodes(members, (deleted) =>
        this.#requirePasswordSync().rotate(deleted),
      ),
    );
    const sync = this.#passwordSync;
    if (sync === null) return;
    scheduler.every(PASSWORD_INTERVAL_MS, 'password Secret sync', async () => {
      // A deleted node may still be able to read the Secret, and would rejoin after its removal.
      if (!membership.isDeleted()) await sync.poll();
    });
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
    if (this.#passwordSync !== null) return this.#passwordSync;
    throw rotationError(
      'the other nodes could not learn it; set PASSWORD_SECRET to the Secret that holds it',
    );
  }
}
