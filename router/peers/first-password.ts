/**
 * The password of a new network. The package leaves an empty file, and the first start fills it:
 * machines that were copied in between don't let each other in.
 */
import { existsSync } from 'node:fs';
import { StateFile } from '../../api/host-resources.js';
import { utf8 } from '../../core/bytes.js';
import { formatNetworkPassword } from '../../core/crypto/network-password.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { replaceFileSync } from '../../core/io/replace-file.js';
import type { Random } from '../../core/random.js';
import type { LoadedConfig } from '../options/router-config.js';

/** @throws {WeaveError} `password-missing`: another network expects this host. */
export function withPassword(loaded: LoadedConfig, random: Random): LoadedConfig {
  const { config, password, passwordFile } = loaded;
  if (password !== null || passwordFile === null) return loaded;
  const [peer] = config.peers;
  if (peer !== undefined) {
    throw new WeaveError(
      'password-missing',
      `this host doesn't have the password of ${peer}'s network: run 'weave join-token' there, then ` +
        `here the line that it prints. If that network has none: weave launch --password= ${peer}`,
    );
  }
  if (existsSync(`${config.dbPrefix}${StateFile.members}`)) {
    const text = `${passwordFile} is empty; write the password of this host's network into it`;
    throw new WeaveError('password-missing', text);
  }
  const made = formatNetworkPassword(random.bytes(16), random.bytes(32));
  try {
    replaceFileSync(passwordFile, `${made}\n`);
  } catch (error) {
    const text = `cannot write the password of the new network: ${errorText(error)}`;
    throw new WeaveError('password-missing', text);
  }
  return { ...loaded, password: utf8(made) };
}
