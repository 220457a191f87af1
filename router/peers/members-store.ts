/**
 * Keeps on disk what makes this host a member of its network: its key, and what it knows of the
 * others. The password file follows, so that it always has the newest password.
 */
import { realpathSync } from 'node:fs';
import { z } from 'zod';
import { StateFile } from '../../api/host-resources.js';
import { fromUtf8, utf8 } from '../../core/bytes.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { Env } from '../../core/env.js';
import { DecodeError, errorText } from '../../core/errors.js';
import { DelayedSave } from '../../core/io/delayed-save.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { replaceFileSync } from '../../core/io/replace-file.js';
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import { Members, type MembersState } from '../../mesh/members/members.js';
import { ownHostKey } from './own-host-key.js';

/** From here on the user is asked to remove hosts that are gone. At MAX_PEERS no host can join. */
const MANY_MEMBERS = 9_000;
const CROWDED =
  `the network has over ${MANY_MEMBERS} members and room for ${MAX_PEERS}; remove those that are ` +
  'gone: weave remove HOST...';

const stateSchema = z.object({
  version: z.literal(1),
  roster: z.string(),
  hosts: z.array(z.object({ record: z.string(), seenMs: z.number(), since: z.number() })),
  ownGuests: z.array(z.string()),
});

export interface MembersStoreOptions {
  readonly dbPrefix: string;
  /** See `LoadedConfig`. Secret. */
  readonly password: Uint8Array | null;
  readonly passwordFile: string | null;
}

export class MembersStore {
  /** Has the newest password, unless it can't be written; null: there is none. */
  readonly passwordFile: string | null;
  /** null: there is no password, or `open` wasn't called yet. */
  members: Members | null = null;
  readonly #dbPrefix: string;
  readonly #env: Env;
  readonly #file: DurableFile<MembersState>;
  readonly #save: DelayedSave;
  #password: Uint8Array | null;

  constructor(options: MembersStoreOptions, env: Env) {
    const { dbPrefix, password, passwordFile } = options;
    this.passwordFile = passwordFile;
    this.#dbPrefix = dbPrefix;
    this.#password = password;
    this.#env = env;
    const path = `${dbPrefix}${StateFile.members}`;
    this.#file = new DurableFile({ path, content: stateSchema }, env);
    this.#save = new DelayedSave('members of the network', {
      save: async () => {
        if (this.members !== null) await this.#file.replace(this.members.state());
      },
      health: env.health,
    });
  }

  /** To be called once no other router uses the state. @returns null: there is no password. */
  open(name: PeerName): Members | null {
    if (this.#password === null) return null;
    const hostKey = ownHostKey(this.#dbPrefix, this.#env);
    const options = { name, hostKey, password: parseNetworkPassword(this.#password) };
    const { random, clock } = this.#env;
    const deps = { random, wallMs: () => clock.wallMs() };
    try {
      this.members = new Members({ ...options, state: this.#file.load() }, deps);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      const fields = { kept: this.#file.moveAside('damaged'), error: errorText(error) };
      this.#env.log.error('stored members are damaged; starting without them', fields);
      this.members = new Members(options, deps);
    }
    this.#followPassword();
    return this.members;
  }

  /** The newest that this process knows; null: the network has none. Secret. */
  get password(): Uint8Array | null {
    return this.#password;
  }

  /** Whether the password is the newest of this network, or was one before. */
  knows(password: Uint8Array): boolean {
    return this.members?.knows(parseNetworkPassword(password)) ?? false;
  }

  /** The members have changed. */
  update(): void {
    this.#save.touch();
    this.#followPassword();
    const count = this.members?.list().length ?? 0;
    this.#env.health.set('members', count > MANY_MEMBERS ? CROWDED : null);
  }

  /** Writes pending changes now. */
  async flush(): Promise<void> {
    await this.#save.flush();
  }

  /** Hosts that lose their state, and those with Weave Net 2, need the newest one. */
  #followPassword(): void {
    const newest = this.members?.password() ?? null;
    if (newest === null || fromUtf8(this.#password ?? new Uint8Array(0)) === newest) return;
    this.#password = utf8(newest);
    if (this.passwordFile === null) return;
    const { log, health } = this.#env;
    try {
      // A link leads to where the user keeps it.
      replaceFileSync(realpathSync(this.passwordFile), `${newest}\n`);
      log.info('the network has a new password', { file: this.passwordFile });
      health.set('password file', null);
    } catch (error) {
      health.set(
        'password file',
        `${this.passwordFile} has a former password of the network, and the new one can't be written ` +
          `(${errorText(error)}): make it writable, then restart the router`,
      );
    }
  }
}
