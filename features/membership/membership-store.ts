/**
 * Owns this host's `NetworkMembership` and keeps it on disk. The state file holds everything that a
 * member needs, so a worker runs without a password. On an admin, the store also keeps the password
 * file up to date.
 */

import { existsSync, realpathSync, renameSync, rmSync } from 'node:fs';
import { dirname } from 'node:path';
import * as z from 'zod';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { readHostKey, storeHostKey } from '../../lib/api/join/io/host-key-file.ts';
import {
  listMembershipFiles,
  type PendingJoin,
  type ReusableToken,
  readJoinHistory,
  readPendingJoin,
  removePendingJoin,
  reusableTokenSchema,
  savePendingJoin,
} from '../../lib/api/join/io/join-files.ts';
import type { RouterSettings } from '../../lib/api/settings-endpoint.ts';
import { decodeUtf8, encodeUtf8, equalBytes } from '../../lib/core/bytes.ts';
import {
  computeHostId,
  HOST_KEY_SEED_BYTES,
  HostKey,
  SigningKey,
} from '../../lib/core/crypto/host-key.ts';
import {
  type NetworkPassword,
  parseNetworkPassword,
} from '../../lib/core/crypto/network-password.ts';
import type { Env } from '../../lib/core/env.ts';
import { DecodeError, errorText, RequestError, WeaveError } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { DebouncedSaver } from '../../lib/core/io/debounced-saver.ts';
import { DurableFile } from '../../lib/core/io/durable-file.ts';
import { replaceFileSync, syncDirectory } from '../../lib/core/io/replace-file.ts';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { unwrapSecret } from '../../lib/core/pasted-text.ts';
import { formatPeerName, type PeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import { orWipeNode } from '../../lib/core/pod-advice.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type {
  MembershipOptions,
  PreparedRotation,
  StoredMembershipState,
} from '../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { PASSWORD_OUTDATED } from './problems.ts';

type MembersFileContent = StoredMembershipState & { readonly reusableToken: ReusableToken | null };

const fileSchema: z.ZodType<MembersFileContent> = z.object({
  version: z.literal(1),
  psk: z.string(),
  caKey: z.string(),
  password: z.object({ text: z.string(), caSeed: z.string() }).nullable(),
  configuredCaKey: z.string().nullable(),
  keyId: z.string(),
  tokenEpoch: z.string(),
  records: z.array(z.string()),
  denylist: z.array(z.string()),
  expiredKeys: z.record(z.string(), z.number()).default({}),
  deniedSerials: z
    .array(z.object({ series: z.string(), first: z.number(), last: z.number() }))
    .default([]),
  retiredCaKeys: z.array(z.string()),
  firstSeenMs: z.record(z.string(), z.number()),
  reusableToken: reusableTokenSchema.nullable().default(null),
});

export interface ConfiguredPassword {
  /** The secret network password, or null if none is configured. */
  readonly password: Uint8Array | null;
  /** The configured password file, or null if there is none that the router can update. */
  readonly passwordFile: string | null;
}

interface MembershipStoreOptions extends ConfiguredPassword {
  readonly dbPrefix: string;
  /** Returns the shell command that discards the state at `dbPrefix`, for use in advice. */
  readonly resetCommand?: () => string;
  /** The name that this host asks for if its certificate has none yet. */
  readonly nickname?: string;
  /** Whether this host belongs to an encrypted network, even if no password is configured. */
  readonly isMember?: boolean;
  /**
   * Whether the password comes from a Kubernetes Secret. The node then fetches each new password
   * itself, so there is no need to warn that the one from startup is out of date.
   */
  readonly isKubernetesNode?: boolean;
}

export class MembershipStore {
  /** Whether the network is encrypted, and therefore has members. */
  readonly isEncrypted: boolean;
  /**
   * This host's membership. It is null until `open` is called, or if the network is unencrypted.
   */
  members: NetworkMembership | null = null;
  /** The token that this host joined with, if this host or a clone of it can use it again. */
  reusableToken: ReusableToken | null = null;
  readonly #options: MembershipStoreOptions;
  readonly #env: Env;
  readonly #file: DurableFile<MembersFileContent>;
  /** The file to which background saves write. It is then renamed to replace the state file. */
  readonly #stagingFile: DurableFile<MembersFileContent>;
  readonly #saver: DebouncedSaver;
  #password: NetworkPassword | null;
  #passwordFile: string | null;
  /** Why the password file could not be written, or null if the latest attempt has not failed. */
  readonly #writeError = new OwnedFact<string | null>(null);
  #synchronousSaves = 0;
  /** The join that `members` includes, until it has been saved and its file has been deleted. */
  #unsavedJoin: PendingJoin | null = null;

  constructor(options: MembershipStoreOptions, env: Env) {
    const { dbPrefix, password, passwordFile, isMember = false } = options;
    this.isEncrypted = password !== null || isMember;
    this.#options = options;
    this.#password = password && parseNetworkPassword(password);
    this.#passwordFile = passwordFile;
    this.#env = env;
    const path = `${dbPrefix}${StateFileName.members}`;
    this.#file = new DurableFile(path, fileSchema, env);
    this.#stagingFile = new DurableFile(`${path}.next`, fileSchema, env);
    const save = (): Promise<void> => this.#saveInBackground();
    this.#saver = new DebouncedSaver('network members', { save, health: env.health });
    env.health.watch(() => this.#findOutdatedPassword());
  }

  /** Returns a store with the current settings, and none of this one's memory of the network. */
  createSuccessor(env: Env): MembershipStore {
    const current = { password: this.configuredPassword, passwordFile: this.#passwordFile };
    return new MembershipStore({ ...this.#options, ...current, isMember: this.isEncrypted }, env);
  }

  /** The configured password, or null if there is none. It must never be logged. */
  get configuredPassword(): Uint8Array | null {
    return this.#password?.text ?? null;
  }

  /** The path of the file that holds the current password, or null if no file does. */
  get passwordFile(): string | null {
    return this.#isConfiguredPasswordCurrent ? this.#passwordFile : null;
  }

  /**
   * Loads the membership, applies a pending join, and returns the result. Returns null if the
   * network is not encrypted. Call this once no other router process is using the state files.
   * @throws {WeaveError} With code `membership-lost` if the state is unusable and no password is
   *   configured, or `join-name-mismatch` if the pending join is for another peer name.
   */
  open(name: PeerName): NetworkMembership | null {
    const { dbPrefix } = this.#options;
    const join = readPendingJoin(dbPrefix);
    if (join !== null) this.#adoptHostKey(join, name);
    if (join?.grant === null) {
      // This host has joined a network that is not encrypted.
      for (const path of listMembershipFiles(dbPrefix)) rmSync(path, { recursive: true });
      removePendingJoin(dbPrefix);
    }
    if (!this.isEncrypted) return null;
    const hostKey = loadOrCreateHostKey(dbPrefix, this.#env);
    const options = { name, hostKey, password: this.#password, grant: join?.grant ?? null };
    // After a restart within this process, the state in memory may be newer than the file.
    const state =
      this.members === null ? this.#loadState(options) : this.#buildFileContent(this.members);
    const members = this.#restore(options, state);
    this.members = members;
    members.subscribe(({ caKeyChange }) => {
      // The mesh reports the change too, but later, when the request that made it may have ended.
      this.#saver.markChanged();
      if (caKeyChange !== null) this.#discardRetiredPassword(members);
    });
    this.reusableToken = members.psk.toHex() === state?.psk ? state.reusableToken : null;
    if (join !== null && join.grant?.caKey === members.caKey) this.#finishJoin(join);
    this.handleMembershipChanged();
    return members;
  }

  /**
   * Returns the keys with which this process would connect to peers, or null if the network is not
   * encrypted. `isNew` is true if they differ from the stored keys. No file is changed, so this is
   * safe while another router process is running.
   */
  peekCredentials(): { psk: Uint8Array; text: Uint8Array | null; isNew: boolean } | null {
    if (!this.isEncrypted) return null;
    const state = this.#file.peek();
    const members = this.#create({
      name: UNKNOWN_PEER,
      hostKey: new HostKey(this.#env.random.bytes(HOST_KEY_SEED_BYTES)),
      password: this.#password,
      state,
      grant: readPendingJoin(this.#options.dbPrefix)?.grant ?? null,
    });
    const { psk } = members;
    return { psk, text: members.passwordForLegacyPeers(), isNew: psk.toHex() !== state?.psk };
  }

  /**
   * Reads the stored membership of a stopped router, including a pending join. Returns null if
   * there is none, or if it is corrupt. No file is changed.
   */
  peekMembers(name: PeerName): NetworkMembership | null {
    const { dbPrefix } = this.#options;
    const join = readPendingJoin(dbPrefix);
    try {
      const seed = join === null ? readHostKey(dbPrefix) : Uint8Array.fromHex(join.hostKeySeed);
      if (seed === null || join?.grant === null) return null;
      const stored = { state: this.#file.peek(), grant: join?.grant ?? null };
      return this.#create({ name, hostKey: new HostKey(seed), password: null, ...stored });
    } catch {
      return null;
    }
  }

  /** Describes the configured password and the membership, without any secret. */
  describe(members = this.members): Omit<RouterSettings, 'options'> {
    const { lastJoin, unfinished } = readJoinHistory(this.#options.dbPrefix);
    const role = members?.isAdmin ? 'admin' : 'worker';
    return {
      passwordCaKey: this.#password && new SigningKey(this.#password.caSeed).publicKey.toHex(),
      passwordFile: this.#passwordFile,
      standing: {
        role: members?.status === 'member' ? role : null,
        isEphemeral: members?.isEphemeral === true,
        caKeys: members === null ? [] : [members.caKey, ...members.store.retiredCaKeys],
        hostId: members && computeHostId(members.name, members.hostKey.publicKey).toHex(),
        hasExpired: members?.status === 'expired',
        lastJoin,
        unfinishedTokenId: unfinished?.tokenId ?? null,
      },
    };
  }

  /** Handles a change of the membership: schedules a save, and updates the password file. */
  handleMembershipChanged(): void {
    if (this.members === null) return;
    this.#saver.markChanged();
    this.updatePasswordFile();
  }

  /** Whether `updatePasswordFile` must be retried. This is a fact. */
  get hasFailedWrite(): boolean {
    return this.#writeError.value !== null;
  }

  /** Writes an admin's password file if it is outdated. */
  updatePasswordFile(): void {
    this.#writeError.value = null;
    const password = this.members?.password() ?? null;
    if (password !== null && !this.#isConfiguredPasswordCurrent) this.#writePasswordFile(password);
  }

  /** Writes pending changes immediately. A failure is reported as a status warning. */
  async flush(): Promise<void> {
    await this.#saver.flush();
  }

  /** Stops the background saves until `reopen` is called. Call `flush` first to keep changes. */
  async close(): Promise<void> {
    await this.#saver.end();
  }

  /**
   * Allows saving again after `close`. The membership in memory is discarded, because another
   * process may have changed the file.
   */
  reopen(): void {
    this.members = null;
    this.#saver.resume();
  }

  /**
   * Saves the current state before returning.
   * @throws {WeaveError} With code `state-unwritable`.
   */
  saveSync(): void {
    if (this.members !== null) this.#saveSync(this.#buildFileContent(this.members));
  }

  /**
   * Saves the state of a password rotation, and then performs the rotation. Saving comes first, so
   * that a crash cannot lose the new CA key after other hosts have started to trust it.
   * @throws {WeaveError} With code `state-unwritable`, in which case nothing has changed.
   */
  commitRotation(rotation: PreparedRotation): void {
    this.#saveSync({ ...rotation.state, reusableToken: null });
    this.reusableToken = null;
    rotation.apply();
    this.handleMembershipChanged();
  }

  /**
   * Resolves once this worker's former password is in neither the password file nor the state file.
   * @throws {WeaveError} With code `state-unwritable`.
   */
  async erasePassword(): Promise<void> {
    // A crash or a failed write may have left the password in its file.
    if (this.members !== null) this.#discardRetiredPassword(this.members);
    await this.#saver.commit();
    if (this.#password === null) return;
    const text = `a password is still configured in ${this.#passwordFile ?? 'the settings'}; remove it`;
    throw new WeaveError('state-unwritable', text);
  }

  /**
   * Saves the result of a join. It takes effect immediately if this host has kept its key, in which
   * case this returns true. Otherwise it takes effect when the router restarts.
   * @throws {WeaveError} With code `ca-key-retired`, `state-unwritable` or `join-invalid`. Nothing
   *   has changed in that case.
   */
  commitJoin(join: PendingJoin): boolean {
    const { members } = this;
    const { dbPrefix } = this.#options;
    if (members === null || join.grant === null) return true;
    savePendingJoin(dbPrefix, join);
    this.#unsavedJoin = null;
    const { publicKey } = new HostKey(Uint8Array.fromHex(join.hostKeySeed));
    if (!equalBytes(publicKey, members.hostKey.publicKey)) return false;
    try {
      members.join(join.grant);
    } catch (error) {
      removePendingJoin(dbPrefix);
      throw error;
    }
    this.#finishJoin(join);
    this.handleMembershipChanged();
    return true;
  }

  /**
   * Applies the password from a reloaded configuration. If it is the network's current password,
   * this host becomes an admin. A retired password is ignored.
   *
   * @returns False if the change takes effect only after the router restarts.
   */
  reloadPassword({ password: text, passwordFile }: ConfiguredPassword): boolean {
    const { members } = this;
    if (members === null) return text === null && passwordFile === null;
    const before = this.#password;
    const isUnchanged = text !== null && before !== null && equalBytes(text, before.text);
    const password = isUnchanged ? before : text && parseNetworkPassword(text);
    const kind = password && members.classifyPassword(password);
    if (kind === 'unknown' && !isUnchanged) return false;
    this.#password = password;
    this.#passwordFile = passwordFile;
    if (password !== null && kind === 'current' && !members.isAdmin) members.setPassword(password);
    this.handleMembershipChanged();
    return true;
  }

  get #isConfiguredPasswordCurrent(): boolean {
    return this.#password !== null && decodeUtf8(this.#password.text) === this.members?.password();
  }

  #buildFileContent(members: NetworkMembership): MembersFileContent {
    return { ...members.state(), reusableToken: this.reusableToken };
  }

  /** Loads the state file. A corrupt file is set aside only if the router can start without it. */
  #loadState({ password, grant }: MembershipOptions): MembersFileContent | null {
    return password || grant ? this.#file.load() : this.#file.peek();
  }

  #create(options: MembershipOptions): NetworkMembership {
    if (!options.password && !options.state && !options.grant) {
      const resetCommand = this.#options.resetCommand?.() ?? 'weave reset --force';
      const advice = orWipeNode(
        `run 'weave join-token' on an admin, then run the printed command on this host. To leave the network instead, run '${resetCommand}'`,
      );
      throw new WeaveError(
        'membership-lost',
        `this host belongs to an encrypted network, but ${this.#file.path} is missing or corrupt; ${advice}`,
      );
    }
    const { random, clock } = this.#env;
    return new NetworkMembership(
      { ...options, nickname: this.#options.nickname },
      { random, wallMs: () => clock.wallMs() },
    );
  }

  /** Creates the membership. An invalid join or invalid state is logged and left out. */
  #restore(options: MembershipOptions, state: StoredMembershipState | null): NetworkMembership {
    try {
      return this.#create({ ...options, state });
    } catch (error) {
      if (!(error instanceof DecodeError || error instanceof RequestError)) throw error;
      const { log } = this.#env;
      if (options.grant && !this.#canRestore({ ...options, state: null }, error)) {
        log.error('discarding the result of an invalid join', { error: errorText(error) });
        const members = this.#restore({ ...options, grant: null }, state);
        removePendingJoin(this.#options.dbPrefix);
        return members;
      }
      const members = this.#create({ ...options, state: null });
      const fields = { kept: this.#file.moveAside('damaged'), error: errorText(error) };
      log.error('the stored membership is corrupt; starting without it', fields);
      return members;
    }
  }

  /** Returns whether `error` was caused by corrupt state, and disappears with these options. */
  #canRestore(options: MembershipOptions, error: WeaveError): boolean {
    try {
      this.#create(options);
      return error instanceof DecodeError;
    } catch {
      return false;
    }
  }

  #adoptHostKey(join: PendingJoin, name: PeerName): void {
    if (join.name !== formatPeerName(name)) {
      throw new WeaveError(
        'join-name-mismatch',
        `this host joined the network with the peer name ${join.name}, but the "name" option is ${formatPeerName(name)}; remove the option, or join again with a new token`,
      );
    }
    storeHostKey(this.#options.dbPrefix, Uint8Array.fromHex(join.hostKeySeed));
  }

  #finishJoin(join: PendingJoin): void {
    this.#unsavedJoin = join;
    this.reusableToken = join.reusableToken;
    // A worker must not keep a password that would later move it back to another network.
    if (this.members?.isAdmin === false && this.#password !== null) this.#writePasswordFile('');
  }

  /** Empties the password file if another admin's rotation has made this host a worker. */
  #discardRetiredPassword(members: NetworkMembership): void {
    const password = this.#password;
    const file = this.#passwordFile;
    if (password === null || file === null || this.#options.isKubernetesNode) return;
    if (members.rotatedBy === members.name || members.classifyPassword(password) !== 'retired')
      return;
    // The operator may already have put the new password into the file.
    const saved = unwrapSecret(readTextOrNull(file) ?? '');
    if (saved === unwrapSecret(decodeUtf8(password.text))) this.#writePasswordFile('');
  }

  #saveSync(content: MembersFileContent): void {
    this.#file.replaceSync(content);
    this.#synchronousSaves++;
    this.#removeSavedJoin(this.#unsavedJoin);
  }

  async #saveInBackground(): Promise<void> {
    if (this.members === null) return;
    const join = this.#unsavedJoin;
    const synchronousSaves = this.#synchronousSaves;
    await this.#stagingFile.replace(this.#buildFileContent(this.members));
    if (synchronousSaves !== this.#synchronousSaves) {
      // Newer state has been saved in the meantime, and must not be overwritten.
      rmSync(this.#stagingFile.path, { force: true });
      return;
    }
    renameSync(this.#stagingFile.path, this.#file.path);
    await syncDirectory(dirname(this.#file.path));
    this.#removeSavedJoin(join);
  }

  #removeSavedJoin(join: PendingJoin | null): void {
    if (join === null || join !== this.#unsavedJoin) return;
    removePendingJoin(this.#options.dbPrefix);
    this.#unsavedJoin = null;
  }

  /**
   * Writes the password file, from which administrators copy the password to other hosts. The empty
   * string empties the file.
   */
  #writePasswordFile(password: string): void {
    const file = this.#passwordFile;
    if (file === null) return;
    try {
      // If the path is a symlink, write to its target instead of replacing the link.
      const path = existsSync(file) ? realpathSync(file) : file;
      replaceFileSync(path, password === '' ? '' : `${password}\n`);
      this.#password = password === '' ? null : parseNetworkPassword(encodeUtf8(password));
      this.#env.log.info('updated the password file', { file });
    } catch (error) {
      this.#writeError.value = errorText(error);
    }
  }

  #findOutdatedPassword(): Problem | null {
    if (this.members === null || this.#isConfiguredPasswordCurrent) return null;
    const { isAdmin, name, rotatedBy } = this.members;
    const file = this.#passwordFile;
    if (isAdmin && file !== null) {
      const text = `${file} does not contain the current network password and cannot be updated (${this.#writeError.value ?? ''})`;
      return PASSWORD_OUTDATED.create('membership', text, 'make the file writable');
    }
    if (this.#password === null || this.#options.isKubernetesNode === true) return null;
    const source = file === null ? 'the configured password' : `the password in ${file}`;
    // A rotation demotes all other admins, so there may be no admin left to issue a token.
    const promotion =
      rotatedBy === name
        ? "this host changed the password, but has lost the new one, for example because it was restored from an older backup. To make it an admin again, configure the new password and restart the router. If no host or backup has that password, run 'weave password rotate --force'"
        : "this host is a worker. To make it an admin, run 'weave join-token --admin' on an admin and run the printed command here";
    const advice = isAdmin
      ? 'remove it from the configuration'
      : `${promotion}. To keep it a worker, ` +
        (file === null ? 'remove the password from the configuration' : 'empty that file');
    const text = `${source} is not the current network password and is ignored`;
    return PASSWORD_OUTDATED.create('membership', text, advice);
  }
}

/** Loads this host's key, or generates and stores one on first start. */
export function loadOrCreateHostKey(dbPrefix: string, { random, log }: Env): HostKey {
  const fresh = random.bytes(HOST_KEY_SEED_BYTES);
  try {
    const stored = readHostKey(dbPrefix);
    if (stored !== null) return new HostKey(stored);
    storeHostKey(dbPrefix, fresh);
  } catch (error) {
    // Continue with a key that exists only in memory. The router still works, but it will have a
    // different key after each restart, so other hosts will see it as a new member.
    log.warn('cannot store the host key; using a temporary key until the router restarts', {
      error: errorText(error),
    });
  }
  return new HostKey(fresh);
}
