/** Finds the state files of a router that is not running. */
import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import {
  DEFAULT_CONFIG_PATH,
  DEFAULT_DB_PREFIX,
} from '../../lib/api/default-addresses-and-paths.js';

/**
 * Returns the `db-prefix` from the host's config file, where `weave launch` saves it, or else the
 * default. Mistakes elsewhere in the file are ignored, because they may be why the router is down.
 */
export function readConfiguredDbPrefix(): string {
  if (!existsSync(DEFAULT_CONFIG_PATH)) return DEFAULT_DB_PREFIX;
  // Load the YAML library on demand, because it would slow down the start of every command.
  const yaml = createRequire(import.meta.url)('yaml') as typeof import('yaml');
  const prefix = yaml.parseDocument(readFileSync(DEFAULT_CONFIG_PATH, 'utf8')).get('db-prefix');
  if (typeof prefix !== 'string' || prefix === '') return DEFAULT_DB_PREFIX;
  // The router's working directory is the root. A trailing slash is part of the prefix.
  return prefix.startsWith('/') ? prefix : `/${prefix}`;
}
