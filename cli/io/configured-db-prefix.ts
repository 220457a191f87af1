/** Finds the state files of a router that is not running. */
import { existsSync, readFileSync } from 'node:fs';
import { DEFAULT_CONFIG_PATH, DEFAULT_DB_PREFIX } from '../../lib/api/host-resource-names.ts';
import { parseConfigDocument, readConfigValue } from '../../lib/api/io/config-file.ts';

/**
 * Returns the `db-prefix` from the host's config file, where `weave launch` saves it, or else the
 * default. Mistakes elsewhere in the file are ignored, because they may be why the router is down.
 */
export function readConfiguredDbPrefix(): string {
  if (!existsSync(DEFAULT_CONFIG_PATH)) return DEFAULT_DB_PREFIX;
  return findDbPrefix(readFileSync(DEFAULT_CONFIG_PATH, 'utf8'));
}

export function findDbPrefix(configText: string): string {
  const prefix = readConfigValue(parseConfigDocument(configText), 'db-prefix') || DEFAULT_DB_PREFIX;
  // The router's working directory is the root. A trailing slash is part of the prefix.
  return prefix.startsWith('/') ? prefix : `/${prefix}`;
}
