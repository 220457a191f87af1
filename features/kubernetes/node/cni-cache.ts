/**
 * Reads the files in which container runtimes cache each CNI ADD, and names the firewall rules that
 * the chained `portmap` plugin installs for pods.
 * Source: containernetworking/cni, libcni/api.go.
 */
import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import * as z from 'zod';
import { CNI_PLUGIN_NAMES } from '../../../lib/api/host-resource-names.ts';
import { readTextIfExists } from '../../../lib/core/io/tolerant-read.ts';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.ts';

const CACHE_DIRECTORY = 'var/lib/cni/results';
export const PORTMAP_CHAIN = 'CNI-HOSTPORT-';
/** The nftables table that newer versions of portmap use on hosts without iptables. */
export const PORTMAP_TABLE = 'cni_hostport';
export const PORTMAP_FAMILIES = [
  ['iptables', 'ip'],
  ['ip6tables', 'ip6'],
] as const;

const pluginSchema = z.looseObject({
  type: z.string(),
  capabilities: z.record(z.string(), z.boolean()).default({}),
});
const listSchema = z.object({
  cniVersion: z.string(),
  name: z.string(),
  plugins: z.array(pluginSchema),
});
const cacheSchema = z.object({
  containerId: z.string(),
  ifName: z.string(),
  config: z.string(),
  /** Missing before libcni 1.2, which includes containerd 1.6 and 1.7. */
  netns: z.string().default(''),
  cniArgs: z.array(z.tuple([z.string(), z.string()])).nullish(),
  capabilityArgs: z.record(z.string(), z.unknown()).nullish(),
  result: z.unknown(),
});
const resultSchema = z.object({
  interfaces: z.array(z.object({ sandbox: z.string().optional() })),
});

/** One pod interface on the Weave network, with its CNI configuration and the path of its file. */
export type CachedAttachment = z.infer<typeof cacheSchema> &
  z.infer<typeof listSchema> & { readonly path: string };

/**
 * Returns the attachments whose configuration uses Weave Net. Skips files that are invalid, or that
 * the runtime has just removed.
 * @param hostRoot The path of the host's root directory.
 */
export async function readCachedAttachments(hostRoot: string): Promise<CachedAttachment[]> {
  const directory = join(hostRoot, CACHE_DIRECTORY);
  const attachments: CachedAttachment[] = [];
  for (const name of await readdir(directory).catch(() => [])) {
    const path = join(directory, name);
    const cached = cacheSchema.safeParse(parseJsonOrNull(readTextIfExists(path) ?? '')).data;
    const config = Buffer.from(cached?.config ?? '', 'base64').toString('utf8');
    const list = listSchema.safeParse(parseJsonOrNull(config)).data;
    if (!cached || !list?.plugins.some(({ type }) => type === CNI_PLUGIN_NAMES[0])) continue;
    const inner = resultSchema.safeParse(cached.result).data?.interfaces.find((end) => end.sandbox);
    attachments.push({ ...cached, ...list, path, netns: inner?.sandbox ?? cached.netns });
  }
  return attachments;
}
