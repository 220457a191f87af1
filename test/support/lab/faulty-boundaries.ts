/**
 * Makes the router's boundaries, `nft` and the disk, slow or failing on demand. A fault lasts while
 * a file with its name exists in the directory `$WEAVE_FAULTS`. The router preloads this module.
 */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';

const isOn = (fault: string): boolean =>
  fs.existsSync(join(process.env['WEAVE_FAULTS'] ?? '', fault));

function failIfAsked(): void {
  if (!isOn('failing-disk')) return;
  throw Object.assign(new Error('ENOSPC: no space left on device'), { code: 'ENOSPC' });
}

// Every state file is replaced by a rename. The allocator's journal is appended to, and has its own
// tests, because it holds back every reply until it is written.
const { rename } = fs.promises;
const { renameSync } = fs;
fs.promises.rename = async (from, to) => {
  if (isOn('slow-disk')) await delay(Number(process.env['WEAVE_STALL_MS']));
  if (!String(to).includes('ipam')) failIfAsked();
  await rename(from, to);
};
fs.renameSync = (from, to) => {
  failIfAsked();
  renameSync(from, to);
};
syncBuiltinESMExports();
