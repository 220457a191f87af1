/**
 * Generates the password for a new network. Doing so at the first start rather than at installation
 * ensures that hosts created from the same disk image get different passwords.
 */

import { chmodSync, mkdirSync } from 'node:fs';
import { dirname } from 'node:path';
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import { generateNetworkPassword } from '../../lib/core/crypto/network-password.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { replaceFileSync } from '../../lib/core/io/replace-file.ts';
import { isUnprivilegedRelay } from '../../lib/core/io/router-requirements.ts';
import { formatTargetArgument } from '../../lib/core/peer-target-address.ts';
import type { Random } from '../../lib/core/random.ts';
import { sh } from '../../lib/core/shell.ts';
import type { LoadedConfig } from '../options/router-config.ts';

/**
 * If the password file is missing or empty and this host is not a member of a network, generates a
 * password, saves it in that file, and returns the configuration with the new password. Otherwise
 * returns the configuration unchanged.
 * @throws {WeaveError} With code `password-missing` if the file cannot be written, or if this host
 *   is meant to be part of an existing network and so needs that network's password.
 */
export function ensureNetworkPassword(loaded: LoadedConfig, random: Random): LoadedConfig {
  const { config, password, passwordFile, isMember } = loaded;
  if (password !== null || passwordFile === null || isMember) return loaded;
  if (loaded.earlierNetwork === 'weave-net-2') {
    throw new WeaveError(
      'password-missing',
      "this host has the database of Weave Net 2, which does not say whether its network has a password; run 'weave launch' with the old options and peers, and with the password in WEAVE_PASSWORD. If that network has no password, add --password=",
    );
  }
  const [peer] = config.peers;
  if (peer !== undefined) {
    throw new WeaveError(
      'password-missing',
      `this host doesn't have the password of ${peer}'s network; run 'weave join-token' on ${peer}, then run the printed command on this host. If that network has no password, run: ${sh`weave launch --password= ${formatTargetArgument(peer)}`}`,
    );
  }
  if (isUnprivilegedRelay()) {
    throw new WeaveError(
      'password-missing',
      "an unprivileged relay must be a worker, so it cannot start a new network; run 'weave join-token' on an admin, then run the printed command on this host",
    );
  }
  const generated = generateNetworkPassword(random);
  try {
    createConfigDirectory(dirname(passwordFile));
    replaceFileSync(passwordFile, `${generated}\n`);
  } catch (error) {
    const text = `cannot save the new network password: ${errorText(error)}`;
    throw new WeaveError('password-missing', text);
  }
  return { ...loaded, password: encodeUtf8(generated) };
}

/** Creates a directory that is world-readable despite the router's umask, as `weave launch` does. */
function createConfigDirectory(path: string): void {
  if (mkdirSync(path, { recursive: true }) !== undefined) chmodSync(path, 0o755);
}
