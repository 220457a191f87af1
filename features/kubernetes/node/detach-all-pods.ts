/**
 * Detaches all pods when Weave Net is uninstalled, using the configuration and arguments that
 * libcni caches for each attachment. Once our CNI configuration is gone, the runtime never calls
 * the chained plugins for those pods again, so their rules would leak. A stale portmap rule would
 * keep forwarding a host port to a pod that no longer exists.
 * Source: containernetworking/cni, libcni/api.go.
 */

import { readdir, readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import * as z from 'zod';
import { CNI_PLUGIN_NAMES } from '../../../lib/api/cni-conflist.js';
import { errorText, WeaveError } from '../../../lib/core/errors.js';
import { parseJsonOrNull } from '../../../lib/core/parse-json.js';
import type { HostCommandRunner } from './host-command-runner.js';

/**
 * The directory in which container runtimes cache the configuration and result of each CNI ADD
 * (through libcni). The path is relative to the host's root directory.
 */
const CACHE_DIRECTORY = 'var/lib/cni/results';
const PORTMAP_CHAIN = 'CNI-HOSTPORT-';
/** The nftables table that newer versions of portmap use on hosts without iptables. */
const PORTMAP_TABLE = 'cni_hostport';
const FAMILIES = [
  ['iptables', 'ip'],
  ['ip6tables', 'ip6'],
] as const;
/** The CNI_PATH in which plugins look for other plugins that they delegate to. */
const DEFAULT_CNI_PATH = '/opt/cni/bin:/usr/lib/cni';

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
  netns: z.string().default(''),
  cniArgs: z.array(z.tuple([z.string(), z.string()])).nullish(),
  capabilityArgs: z.record(z.string(), z.unknown()).nullish(),
  result: z.unknown(),
});

/**
 * Runs CNI DEL for every pod on the Weave network.
 * @param pluginDirectory The runtime's CNI plugin directory, as mounted in this container.
 * @throws {WeaveError} `uninstall-incomplete`, with every failure.
 */
export async function detachAllPods(
  host: HostCommandRunner,
  pluginDirectory: string,
): Promise<void> {
  if (!host.canRun) return;
  const directory = join(host.root, CACHE_DIRECTORY);
  const errors: string[] = [];
  for (const name of await readdir(directory).catch(() => [])) {
    const path = join(directory, name);
    try {
      if (await detach(await readFile(path, 'utf8'), host, pluginDirectory)) await rm(path);
    } catch (error) {
      errors.push(`${name}: ${errorText(error)}`);
    }
  }
  for (const [tool, family] of FAMILIES) {
    try {
      await removePortmapChains(tool, host);
      await removePortmapTable(family, host);
    } catch (error) {
      errors.push(`portmap: ${errorText(error)}`);
    }
  }
  if (errors.length === 0) return;
  throw new WeaveError(
    'uninstall-incomplete',
    `failed to remove the firewall rules of pods (${errors.join('; ')}); fix the cause, or reboot the node to clear the rules`,
  );
}

/**
 * Runs CNI DEL for one pod interface. `text` is the contents of the interface's file in the
 * container runtime's CNI cache. Returns false, and does nothing, if the interface does not belong
 * to Weave Net.
 */
async function detach(
  text: string,
  host: HostCommandRunner,
  pluginDirectory: string,
): Promise<boolean> {
  const cached = cacheSchema.safeParse(parseJsonOrNull(text));
  if (!cached.success) return false;
  const { config, containerId, ifName, netns, cniArgs, capabilityArgs, result } = cached.data;
  const list = listSchema.safeParse(JSON.parse(Buffer.from(config, 'base64').toString('utf8')));
  const usesWeave = list.data?.plugins.some(({ type }) => type === CNI_PLUGIN_NAMES[0]);
  if (list.data === undefined || usesWeave !== true) return false;
  const { cniVersion, name, plugins } = list.data;
  const env = {
    CNI_COMMAND: 'DEL',
    CNI_CONTAINERID: containerId,
    CNI_IFNAME: ifName,
    CNI_NETNS: netns,
    CNI_ARGS: (cniArgs ?? []).map((pair) => pair.join('=')).join(';'),
    CNI_PATH: DEFAULT_CNI_PATH,
  };
  for (const { capabilities, ...plugin } of plugins.toReversed()) {
    const capabilityValues = Object.entries(capabilityArgs ?? {}).filter(
      ([capability]) => capabilities[capability],
    );
    const runtimeConfig = Object.fromEntries(capabilityValues);
    const stdin = { ...plugin, cniVersion, name, runtimeConfig, prevResult: result };
    await host.runFile(join(pluginDirectory, plugin.type), { env, stdin: JSON.stringify(stdin) });
  }
  return true;
}

/**
 * Deletes the iptables chains that the `portmap` CNI plugin creates and never removes. The chains
 * are kept if any pod still has a host port mapping.
 */
async function removePortmapChains(tool: string, host: HostCommandRunner): Promise<void> {
  // If the iptables tools are not installed, portmap cannot have created any chains.
  const saved = await host.run([`${tool}-save`, '-t', 'nat']).catch(() => '');
  const lines = saved.split('\n').filter((line) => line.includes(PORTMAP_CHAIN));
  const chains = lines.flatMap((line) => /^:(\S+)/.exec(line)?.[1] ?? []);
  if (chains.length === 0 || lines.some((line) => line.startsWith(`-A ${PORTMAP_CHAIN}DNAT `))) {
    return;
  }
  const rules = lines.filter((line) => /^-A (?!CNI-HOSTPORT-)/.test(line));
  const script = [
    '*nat',
    ...rules.map((rule) => rule.replace('-A', '-D')),
    ...chains.map((chain) => `-F ${chain}`),
    ...chains.map((chain) => `-X ${chain}`),
    'COMMIT\n',
  ];
  await host.run([`${tool}-restore`, '--noflush'], { stdin: script.join('\n') });
}

async function removePortmapTable(family: string, host: HostCommandRunner): Promise<void> {
  const table = [family, PORTMAP_TABLE];
  const listed = await host.run(['nft', 'list', 'table', ...table]).catch(() => 'dnat to');
  if (!listed.includes('dnat to')) await host.run(['nft', 'delete', 'table', ...table]);
}
