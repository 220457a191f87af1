/** Checks whether the requests and answers of cluster/web.ts are readable on a link. */
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import type { Lab } from './lab/lab.ts';
import { waitFor } from './wait.ts';

const LIMIT_MS = 30_000;
/** The prefix for the names of web servers, which their answers contain. */
export const MARKER = 'marker-';
const READABLE = new RegExp(`cgi-bin/who|${MARKER}\\w+`, 'g');

/**
 * Returns the distinct requests and answers that are readable on `br0` while `work` runs.
 * @param address The bridge's IPv4 broadcast address, for a packet that ends the capture.
 */
export async function captureReadable(
  lab: Lab,
  netns: string,
  address: string,
  work: () => Promise<void>,
): Promise<string[]> {
  const argv = [
    'tcpdump',
    '-Z',
    'root',
    '-i',
    'br0',
    '-n',
    '-l',
    '-A',
    '--immediate-mode',
    '-s',
    '1600',
  ];
  const capture = lab.start(netns, argv, { label: `capture-${randomUUID()}` });
  const text = (): string => readFileSync(capture.logPath, 'latin1');
  try {
    await waitFor('the capture to start', LIMIT_MS, () => text().includes('listening on'));
    await work();
    await lab.exec(netns, [
      'ping',
      '-b',
      '-c1',
      '-W0.01',
      '-p',
      Buffer.from('the-end').toString('hex'),
      address,
    ]);
    await waitFor('the capture to end', LIMIT_MS, () => text().includes('the-end'));
  } finally {
    capture.kill('SIGTERM');
  }
  return [...new Set(text().match(READABLE))].sort();
}
