/** Connects two namespaces with a link that loses, reorders and delays packets. */
import { existsSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { setTxChecksumOffload } from '../../../lib/sys/ethernet/ethtool.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { waitFor } from '../wait.ts';
import type { Impairments } from './impairments.ts';
import type { Lab } from './lab.ts';

const EMULATOR = fileURLToPath(new URL('./link-emulator.ts', import.meta.url));

export interface ImpairedLink {
  /** Replaces the link's impairments, and resolves once they are in effect. */
  impair(impairments: Impairments): Promise<void>;
}

export interface ImpairedLinkOptions {
  readonly device: string;
  readonly seed: number;
  /**
   * Whether the interfaces have checksum and segmentation offloads. Without them the link is much
   * slower, but the kernel verifies the checksum and size of every packet.
   */
  readonly hasOffloads?: boolean;
}

/** Creates an interface in both namespaces. The link initially has no impairments. */
export async function addImpairedLink(
  lab: Lab,
  ends: readonly [string, string],
  { device, seed, hasOffloads = false }: ImpairedLinkOptions,
): Promise<ImpairedLink> {
  const path = join(lab.folder, `${ends[0]}-${device}-impairments.json`);
  const argv = [process.execPath, EMULATOR, ...ends, device, `${seed}`, path];
  lab.start(ends[0], argv, { label: 'link-emulator' });
  const impair = async (impairments: Impairments): Promise<void> => {
    writeFileSync(`${path}.new`, JSON.stringify(impairments));
    renameSync(`${path}.new`, path);
    await waitFor('the link emulator to apply its settings', 10_000, () => !existsSync(path));
  };
  await impair({});
  for (const netns of ends) {
    if (!hasOffloads) withNetns(`/run/netns/${netns}`, () => setTxChecksumOffload(device, false));
    lab.ip(netns, [`link set ${device} up`]);
  }
  return { impair };
}
