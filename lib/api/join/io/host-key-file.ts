/**
 * Reads and writes the host's private key file. The router generates a key on first start. `weave
 * join` keeps the key, unless it has been revoked or another host uses it too.
 */
import { readFileSync } from 'node:fs';
import { HOST_KEY_SEED_BYTES } from '../../../core/crypto/host-key.ts';
import { errorCode } from '../../../core/errors.ts';
import { replaceFileSync } from '../../../core/io/replace-file.ts';
import { StateFileName } from '../../host-resource-names.ts';

const hostKeyPath = (dbPrefix: string): string => `${dbPrefix}${StateFileName.hostKey}`;

/** Returns the 32-byte key seed, or null if the file is missing or has the wrong length. */
export function readHostKey(dbPrefix: string): Uint8Array | null {
  try {
    const seed = readFileSync(hostKeyPath(dbPrefix));
    return seed.length === HOST_KEY_SEED_BYTES ? new Uint8Array(seed) : null;
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return null;
    throw error;
  }
}

/** Atomically replaces the host key with a 32-byte seed, and syncs it to disk. */
export function storeHostKey(dbPrefix: string, seed: Uint8Array): void {
  replaceFileSync(hostKeyPath(dbPrefix), seed);
}
