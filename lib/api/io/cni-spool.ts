/**
 * Queues CNI DEL requests on disk while the router is down. The plugin writes one file per
 * attachment. The router later executes the request and deletes the file.
 */

import { hash } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { errorCode } from '../../core/errors.ts';
import { writeAndRenameSync } from '../../core/io/replace-file.ts';
import { readTextOrNull } from '../../core/io/tolerant-read.ts';
import { parseJsonOrNull } from '../../core/untrusted-text.ts';

const EXTENSION = '.json';

/** Creates the spool directory if it does not exist. */
export function createSpoolDirectory(spoolDir: string): void {
  mkdirSync(spoolDir, { recursive: true, mode: 0o700 });
}

/**
 * Queues a CNI request by writing it to the spool directory and syncing it to disk.
 *
 * Does nothing if the directory is missing. The directory is created when the first pod starts and
 * is only removed on uninstall, so a missing directory means that there are no addresses to
 * release.
 * @param key The attachment ID. A later request with the same key replaces this request.
 */
export function spoolRequest(spoolDir: string, key: string, request: unknown): void {
  const path = requestPath(spoolDir, key);
  try {
    // Include the PID in the temporary file name, because two plugin processes may spool a request
    // for the same attachment concurrently.
    writeAndRenameSync(`${path}.${process.pid}`, path, JSON.stringify(request), 0o600);
  } catch (error) {
    if (errorCode(error) !== 'ENOENT') throw error;
  }
}

const requestPath = (spoolDir: string, key: string): string =>
  join(spoolDir, hash('sha256', key) + EXTENSION);

/** Reports whether a request is queued for the attachment with the ID `key`. */
export const hasSpooledRequest = (spoolDir: string, key: string): boolean =>
  existsSync(requestPath(spoolDir, key));

/** Returns the paths of the spooled requests, or an empty list if the directory is missing. */
export function listSpooledRequests(spoolDir: string): string[] {
  try {
    return readdirSync(spoolDir)
      .filter((name) => name.endsWith(EXTENSION))
      .map((name) => join(spoolDir, name));
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return [];
    throw error;
  }
}

/** Reads a spooled request. Returns null if the file is missing or is not valid JSON. */
export function readSpooledRequest(path: string): unknown {
  return parseJsonOrNull(readTextOrNull(path) ?? '');
}

/** Deletes a spooled request if it still exists. */
export function removeSpooledRequest(path: string): void {
  rmSync(path, { force: true });
}
