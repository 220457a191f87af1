/**
 * Persists this host's key and the member list, and keeps the password file up to date when the
 * network password changes.
 */
import { realpathSync } from 'node:fs';
import { z } from 'zod';
import { StateFileName } from '../../api/host-resources.js';
import { decodeUtf8, encodeUtf8 } from '../../core/bytes.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { Env } from '../../core/env.js';
import { DecodeError, errorText } from '../../core/errors.js';
import { DebouncedSaver } from '../../core/io/delayed-save.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { replaceFileSync } from '../../core/io/replace-file.js';
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import { NetworkMembership, type StoredMembershipState } from '../../mesh/members/members.js';
import { loadOrCreateHostKey } from './own-host-key.js';

/**
 * If the network has more members than this, the router warns the user to remove unused hosts. The
 * warning comes ahead of the hard limit, MAX_PEERS, at which no more hosts can join.
 */
const MANY_MEMBERS = 9_000;
const MEMBER_LIMIT_WARNING = `the network has over ${MANY_MEMBERS} members, and the limit is ${MAX_PEERS}; remove hosts that no longer exist with: weave remove HOST...`;

const stateSchema = z.object({
  version: z.literal(1),
  roster: z.string(),
  hosts: z.array(z.object({ record: z.string(), seenMs: z.number(), since: z.number() })),
  ownGuests: z.array(z.string()),
});

export interface MembersStoreOptions {
  readonly dbPrefix: string;
  /** The secret network password, or null if encryption is disabled. */
  readonly password: Uint8Array | null;
  readonly passwordFile: string | null;
}

export class MembersStore {
  /**
   * The path of the password file, which is rewritten whenever the network password changes. Null
   * if the password did not come from a writable file.
   */
  readonly passwordFile: string | null;
  /**
   * The list of the network's members. It is null until `open` is called, and stays null if the
   * network has no password.
   */
  members: NetworkMembership | null = null;
  readonly #dbPrefix: string;
  readonly #env: Env;
  readonly #file: DurableFile<StoredMembershipState>;
  readonly #save: DebouncedSaver;
  #password: Uint8Array | null;

  constructor(options: MembersStoreOptions, env: Env) {
    const { dbPrefix, password, passwordFile } = options;
    this.passwordFile = passwordFile;
    this.#dbPrefix = dbPrefix;
    this.#password = password;
    this.#env = env;
    const path = `${dbPrefix}${StateFileName.members}`;
    this.#file = new DurableFile({ path, content: stateSchema }, env);
    this.#save = new DebouncedSaver('network members', {
      save: async () => {
        if (this.members !== null) await this.#file.replace(this.members.state());
      },
      health: env.health,
    });
  }

  /**
   * Loads the list of the network's members from disk and returns it. Returns null if the network
   * has no password. Call this once no other router process is using the state files.
   */
  open(name: PeerName): NetworkMembership | null {
    if (this.#password === null) return null;
    const hostKey = loadOrCreateHostKey(this.#dbPrefix, this.#env);
    const options = { name, hostKey, password: parseNetworkPassword(this.#password) };
    const { random, clock } = this.#env;
    const deps = { random, wallMs: () => clock.wallMs() };
    try {
      this.members = new NetworkMembership({ ...options, state: this.#file.load() }, deps);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      const fields = { kept: this.#file.moveAside('damaged'), error: errorText(error) };
      this.#env.log.error('the stored member list is corrupt; starting without it', fields);
      this.members = new NetworkMembership(options, deps);
    }
    this.#syncPasswordFile();
    return this.members;
  }

  /**
   * The most recent network password that this host knows, or null if the network has no password.
   * It must never be logged.
   */
  get password(): Uint8Array | null {
    return this.#password;
  }

  /** Returns whether `password` is the current network password or a previous one. */
  isKnownPassword(password: Uint8Array): boolean {
    return this.members?.knows(parseNetworkPassword(password)) ?? false;
  }

  /**
   * Handles a change to the member list: schedules a save, and updates the password file and the
   * warnings.
   */
  update(): void {
    this.#save.markChanged();
    this.#syncPasswordFile();
    const count = this.members?.list().length ?? 0;
    this.#env.health.set('members', count > MANY_MEMBERS ? MEMBER_LIMIT_WARNING : null);
  }

  /** Writes pending changes immediately. */
  async flush(): Promise<void> {
    await this.#save.flush();
  }

  /**
   * Writes the latest network password to the password file. The file must stay current so that
   * this host can reconnect if it loses its other state. Administrators also copy the password from
   * this file to Weave Net 2 hosts.
   */
  #syncPasswordFile(): void {
    const newest = this.members?.password() ?? null;
    if (newest === null || decodeUtf8(this.#password ?? new Uint8Array(0)) === newest) return;
    this.#password = encodeUtf8(newest);
    if (this.passwordFile === null) return;
    const { log, health } = this.#env;
    try {
      // If the path is a symlink, write to its target instead of replacing the link.
      replaceFileSync(realpathSync(this.passwordFile), `${newest}\n`);
      log.info('network password changed; updated the password file', { file: this.passwordFile });
      health.set('password file', null);
    } catch (error) {
      health.set(
        'password file',
        `${this.passwordFile} contains an old network password and cannot be updated (${errorText(error)}); make it writable, then restart the router`,
      );
    }
  }
}
